//! The programs that are tools of the Go modules in `xtask/ecosystem`: their images, and their own manifests.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, ensure};
use serde_json::json;

use crate::{
    build,
    conformance::{oci::digest, programs},
    scenarios::{images, workstation::Workstation},
};

/// Two, since KEDA and Gatekeeper need incompatible versions of some libraries.
const AUTOSCALING_MODULE: &str = "xtask/ecosystem/autoscaling";
const GATEKEEPER_MODULE: &str = "xtask/ecosystem/gatekeeper";
/// The programs mostly wait, and compile much faster without optimisation.
const BUILD_FLAGS: [&str; 2] = ["-gcflags=all=-N -l -dwarf=false", "-ldflags=-s -w"];
/// Each node's own registry has the images, by the last part of their names.
const USE_LOCAL_IMAGES: &str = r"sed -E 's|^( *-? *image:) .*/([a-z-]+):.*|\1 localhost:5000/\2:1|'";

pub struct GoProgram {
    /// As its manifests name it, without registry and tag.
    image: &'static str,
    /// Where they expect it in the image.
    path: &'static str,
    package: &'static str,
    module: &'static str,
}

pub const GATEKEEPER: GoProgram = GoProgram {
    image: "gatekeeper",
    path: "/manager",
    package: "github.com/open-policy-agent/gatekeeper/v3",
    module: GATEKEEPER_MODULE,
};
pub const METRICS_SERVER: GoProgram = GoProgram {
    image: "metrics-server",
    path: "/metrics-server",
    package: "sigs.k8s.io/metrics-server/cmd/metrics-server",
    module: AUTOSCALING_MODULE,
};
pub const KEDA: [GoProgram; 3] = [
    GoProgram {
        image: "keda",
        path: "/keda",
        package: "github.com/kedacore/keda/v2/cmd/operator",
        module: AUTOSCALING_MODULE,
    },
    GoProgram {
        image: "keda-metrics-apiserver",
        path: "/keda-adapter",
        package: "github.com/kedacore/keda/v2/cmd/adapter",
        module: AUTOSCALING_MODULE,
    },
    GoProgram {
        image: "keda-admission-webhooks",
        path: "/keda-admission-webhooks",
        package: "github.com/kedacore/keda/v2/cmd/webhooks",
        module: AUTOSCALING_MODULE,
    },
];

/// The directory of their images, which are built unless the cache has them.
pub fn images(selected: &[&GoProgram]) -> Result<PathBuf> {
    let mut name = "ecosystem".to_owned();
    for program in selected {
        let versions = digest(&build::root().join(program.module).join("go.mod"))?;
        name += &format!("+{}-{:.8}", program.image, versions.trim_start_matches("sha256:"));
    }

    images::cached(&name, |store, _| {
        let binary = std::path::absolute(build::cache_dir().join("ecosystem-program"))?;
        for GoProgram { image, path, package, module } in selected {
            eprintln!("building {package}");
            programs::succeed(
                programs::go(module)?.arg("build").args(BUILD_FLAGS).arg("-o").arg(&binary).arg(package),
            )?;

            let layer = store.layer(|tree| tree.program(&binary, path))?;
            store.image(&format!("{image}:1"), &[&layer], json!({"Entrypoint": [path], "User": "65532"}))?;
            fs::remove_file(&binary)?;
        }
        Ok(())
    })
}

impl GoProgram {
    /// Applies a file or a kustomization of its module, with only the images changed, and waits for the Deployments in `namespace`.
    /// Returns the file that was applied.
    pub fn install(&self, workstation: &Workstation, manifests: &str, namespace: &str) -> Result<String> {
        let (version, dir) = self.source()?;
        let source = dir.join(manifests);
        let print = if source.is_dir() { "kubectl kustomize" } else { "cat" };
        let file = format!("{}.yaml", self.image);

        workstation.script(&format!(
            "{print} {source:?} >{file}.in; {USE_LOCAL_IMAGES} {file}.in >{file}
             kubectl apply --server-side -f {file}
             kubectl -n {namespace} rollout status deployment --timeout=5m"
        ))?;
        workstation.report(&format!("{} {version} is installed", self.image));
        Ok(file)
    }

    /// The version of the program's own module, and where Go keeps it.
    fn source(&self) -> Result<(String, PathBuf)> {
        let mut list = programs::go(self.module)?;
        let output = list.args(["list", "-f", "{{.Module.Version}} {{.Module.Dir}}", self.package]).output()?;
        ensure!(output.status.success(), "`go list` failed: {}", String::from_utf8_lossy(&output.stderr));

        let listed = String::from_utf8(output.stdout)?;
        let (version, dir) = listed.trim().split_once(' ').context("`go list` printed no module")?;
        Ok((version.to_owned(), Path::new(dir).to_owned()))
    }
}
