//! `xebec envtest`: the programs that controller-runtime's envtest looks for, as scripts that run this one.

use std::{env, fs, path::Path};

use anyhow::{Context as _, Result, ensure};
use xebec_api::Release;
use xebec_machine::{files::write_atomically, shell};

const HEADER: &str = "#!/bin/sh\n# Written by `xebec envtest`.\n";

pub(crate) fn run(dir: &Path, version: Option<Release>) -> Result<()> {
    write_assets(dir, &env::current_exe().context("failed to find this program")?, version)?;
    println!("{}", dir.canonicalize()?.display());
    Ok(())
}

fn write_assets(dir: &Path, xebec: &Path, version: Option<Release>) -> Result<()> {
    let apiserver = version.map_or("apiserver".to_owned(), |version| format!("apiserver --emulated-version={version}"));
    let mut scripts = vec![("etcd", script(xebec, "store")), ("kube-apiserver", script(xebec, &apiserver))];
    for (name, _) in &scripts {
        let path = dir.join(name);
        let is_foreign = fs::read(&path).is_ok_and(|content| !content.starts_with(HEADER.as_bytes()));
        ensure!(!is_foreign, "{} is another program; choose an empty directory", path.display());
    }

    // Only the tests that call it need it.
    if !dir.join("kubectl").exists()
        && let Some(kubectl) = shell::find_program("kubectl")
    {
        scripts.push(("kubectl", script(&std::path::absolute(kubectl)?, "")));
    }

    fs::create_dir_all(dir).with_context(|| format!("failed to create {}", dir.display()))?;
    for (name, text) in scripts {
        write_atomically(&dir.join(name), text, 0o755)
            .with_context(|| format!("failed to write {name} in {}", dir.display()))?;
    }
    Ok(())
}

fn script(program: &Path, subcommand: &str) -> String {
    format!("{HEADER}exec '{}' {subcommand} \"$@\"\n", program.to_string_lossy().replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_scripts_pass_their_arguments_on_and_replace_only_themselves() {
        let dir = tempfile::tempdir().unwrap();
        let etcd = dir.path().join("etcd");
        for program in ["/old", "/bin/echo"] {
            write_assets(dir.path(), Path::new(program), Some(Release::NEWEST)).unwrap();
        }
        assert_eq!(shell::run("sh", &[&etcd.to_string_lossy(), "--name=a  b"]).unwrap().trim(), "store --name=a  b");
        let apiserver = shell::run("sh", &[&dir.path().join("kube-apiserver").to_string_lossy()]).unwrap();
        assert_eq!(apiserver.trim(), "apiserver --emulated-version=1.37");

        fs::write(&etcd, "the real one").unwrap();
        assert!(write_assets(dir.path(), Path::new("/bin/echo"), None).is_err());
    }
}
