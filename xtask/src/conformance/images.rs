//! Stand-ins for the images that the specs run, under the same names and tags, built from this machine's programs.

use std::{
    fs,
    hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher},
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result};
use serde_json::{Value, json};
use xebec_machine::{preflight::BUSYBOX, shell};

use super::{
    csi_driver,
    oci::{Layer, Store, Tree},
    suite,
};
use crate::build;

/// The programs that the images are built from or with, and the Debian package of each.
const PROGRAMS: [(&str, &str); 14] = [
    ("bash", "bash"),
    ("cc", "gcc"),
    ("curl", "curl"),
    ("wget", "wget"),
    ("dig", "bind9-dnsutils"),
    ("etcd", "etcd-server"),
    ("getent", "libc-bin"),
    ("ip", "iproute2"),
    ("nc.openbsd", "netcat-openbsd"),
    ("nginx", "nginx-light"),
    ("nslookup", "bind9-dnsutils"),
    ("openssl", "openssl"),
    ("ss", "iproute2"),
    ("stress", "stress"),
];

const PAUSE_C: &str = "#include <signal.h>\n#include <unistd.h>\nvoid end(int s) { _exit(0); }\n\
    int main() { signal(SIGTERM, end); signal(SIGINT, end); for (;;) pause(); }\n";
const EUID_C: &str =
    "#include <stdio.h>\n#include <unistd.h>\nint main() { printf(\"Effective uid: %d\\n\", geteuid()); }\n";
/// `/bin/sh` of the busybox image. Debian patches busybox's shell to drop variables such as `data-1`, which the released one passes
/// on; bash passes them on too, but words its errors differently. So bash runs only where there is such a variable.
const SH_C: &str = "#include <string.h>\n#include <unistd.h>\nextern char **environ;\n\
    int main(int argc, char **argv) { const char *shell = \"/bin/busybox\";\n\
    for (char **e = environ; *e; e++) if ((**e >= '0' && **e <= '9') || (*e)[strspn(*e,\n\
    \"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789_\")] != '=') shell = \"/bin/bash\";\n\
    execv(shell, argv); return 127; }\n";
const NGINX_CONF: &str =
    "user nobody nobody; pid /tmp/nginx.pid; events {}\nhttp { server { listen 80; root /usr/share/nginx/html; } }\n";
const PASSWD: &str = "root:x:0:0:root:/root:/bin/sh\nnobody:x:65534:65534::/:/bin/false\n";
const GROUP: &str = "root:x:0:\nnobody:x:65534:\n";
/// Only in agnhost: the storage specs expect busybox to show group 1000 by its number.
const AGNHOST_PASSWD: &str = "user-defined-in-image:x:1000:1000::/:/bin/sh\n";
const AGNHOST_GROUP: &str = "user-defined-in-image:x:1000:\ngroup-defined-in-image:x:50000:user-defined-in-image\n";

/// The names under which the specs of any release ask for an image (`test/utils/image/manifest.go`).
const BUSYBOX_NAMES: [&str; 2] = ["busybox:1.37.0-1", "busybox:1.37.0-2"];
const NONROOT_NAMES: [&str; 2] = ["nonroot:1.4", "nonroot:1.5"];
const DNS_NAMES: [&str; 2] = ["jessie-dnsutils:1.7", "glibc-dns-testing:2.1.1"];
const PAUSE_NAMES: [&str; 2] = ["pause:3.10.1", "pause:3.10.2"];
const SETUID_NAMES: [&str; 2] = ["nonewprivs:1.3", "nonewprivs:1.4"];
const NGINX_NAMES: [&str; 4] = ["nginx:1.14-4", "nginx:1.15-4", "nginx:1.27.0-2", "nginx:1.28.0-2"];
const ETCD_NAMES: [&str; 2] = ["etcd:3.6.6-0", "etcd:3.7.0-0"];
const AGNHOST_NAMES: [&str; 3] = ["agnhost:2.55", "agnhost:2.59", "agnhost:2.66.1"];

/// Returns `dir/images`, built first if it is missing or was built by another version of this code. `dir` holds the suite's
/// programs.
pub fn ensure(dir: &Path, minor: u32) -> Result<PathBuf> {
    let images = dir.join("images");
    let staged = dir.join("images.new");
    let sources = (include_str!("images.rs"), include_str!("oci.rs"), include_str!("csi_driver.rs"));
    let version = format!("{:016x}", BuildHasherDefault::<DefaultHasher>::default().hash_one(sources));
    if fs::read_to_string(images.join("version")).is_ok_and(|built| built == version) {
        return Ok(images);
    }

    build::install_programs(&[&PROGRAMS[..], &csi_driver::PROGRAMS].concat())?;

    eprintln!("building the stand-in images");
    remove_if_present(&staged)?;
    write_all(&Store::create(&staged)?, dir, minor)?;
    fs::write(staged.join("version"), version)?;

    remove_if_present(&images)?;
    fs::rename(&staged, &images)?;
    Ok(images)
}

fn write_all(store: &Store, programs: &Path, minor: u32) -> Result<()> {
    let base = store.layer(base)?;
    let tools = store.layer(network_tools)?;
    write(store, &BUSYBOX_NAMES, &[&base], &json!({"Cmd": ["sh"]}))?;
    write(store, &NONROOT_NAMES, &[&base], &json!({"Cmd": ["sh"], "User": "1234"}))?;
    write(store, &DNS_NAMES, &[&base, &tools], &json!({"Cmd": ["bash"]}))?;
    write_agnhost_images(store, programs, [&base, &tools])?;
    if minor == suite::NEWEST {
        write_images_of_further_sets(store, programs, &base)?;
    }

    let pause = store.layer(pause)?;
    write(store, &PAUSE_NAMES, &[&pause], &json!({"Entrypoint": ["/pause"], "User": "65535:65535"}))?;

    let setuid = store.layer(|tree| tree.compile(EUID_C, "/usr/local/bin/nnp", 0o4755))?;
    write(store, &SETUID_NAMES, &[&base, &setuid], &json!({"Cmd": ["/usr/local/bin/nnp"]}))?;

    let proxy = store.layer(|tree| tree.program(&programs.join("socket-proxy"), "/hostpathplugin"))?;
    store.image("hostpathplugin:v1.17.1", &[&base, &proxy], json!({"Entrypoint": ["/hostpathplugin"]}))?;

    let plugin = store.layer(|tree| tree.program(&programs.join("sample-device-plugin"), "/plugin"))?;
    store.image("sample-device-plugin:1.8.0", &[&base, &plugin], json!({"Entrypoint": ["/plugin"]}))?;

    let nginx = store.layer(|tree| {
        tree.program(&installed("nginx")?, "/usr/sbin/nginx")?;
        tree.file("/etc/nginx/nginx.conf", NGINX_CONF)?;
        tree.file("/usr/share/nginx/html/index.html", "Welcome to nginx!\n")
    })?;
    write(store, &NGINX_NAMES, &[&base, &nginx], &json!({"Cmd": ["nginx", "-g", "daemon off;"]}))?;

    let etcd = store.layer(|tree| tree.program(&installed("etcd")?, "/usr/local/bin/etcd"))?;
    write(store, &ETCD_NAMES, &[&base, &etcd], &json!({"Cmd": ["etcd"]}))?;

    let sample = store.layer(|tree| tree.program(&programs.join("sample-apiserver"), "/sample-apiserver"))?;
    store.image("sample-apiserver:1.29.2", &[&base, &sample], json!({"Entrypoint": ["/sample-apiserver"]}))
}

fn write_images_of_further_sets(store: &Store, programs: &Path, base: &Layer) -> Result<()> {
    let consumer = store.layer(|tree| {
        tree.program(&programs.join("resource-consumer"), "/consumer")?;
        tree.program(&programs.join("consume-cpu"), "/consume-cpu/consume-cpu")?;
        tree.program(&installed("stress")?, "/usr/bin/stress")
    })?;
    store.image("resource-consumer:1.14", &[base, &consumer], json!({"Entrypoint": ["/consumer"]}))?;

    let server = store.layer(|tree| tree.program(&programs.join("regression-issue-74839"), "/server"))?;
    store.image("regression-issue-74839:1.5", &[base, &server], json!({"Entrypoint": ["/server"]}))?;

    csi_driver::write_image(store, base, &suite::csi_driver()?)
}

fn write_agnhost_images(store: &Store, programs: &Path, [base, tools]: [&Layer; 2]) -> Result<()> {
    let agnhost = store.layer(|tree| {
        tree.program(&programs.join("agnhost"), "/agnhost")?;
        tree.link("/agnhost-2", "agnhost")?;
        tree.file("/etc/passwd", &[PASSWD, AGNHOST_PASSWD].concat())?;
        tree.file("/etc/group", &[GROUP, AGNHOST_GROUP].concat())?;

        let key = tree.at("/localhost.key")?;
        let certificate = tree.at("/localhost.crt")?;
        let key = key.to_string_lossy();
        let certificate = certificate.to_string_lossy();
        let request = ["req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=localhost", "-days", "3650"];
        shell::run("openssl", &[&request[..], &["-keyout", &key, "-out", &certificate]].concat())?;
        // A test key, which containers must read as any user.
        tree.set_mode("/localhost.key", 0o644)
    })?;
    write(store, &AGNHOST_NAMES, &[base, tools, &agnhost], &json!({"Entrypoint": ["/agnhost"], "Cmd": ["pause"]}))?;

    for name in ["kitten", "nautilus"] {
        let page = store.layer(|tree| {
            // The spec of image volumes reads both files.
            tree.file("/etc/os-release", "NAME=\"Alpine Linux\"\n")?;
            tree.file("/data.json", &json!({"image": format!("{name}.jpg")}).to_string())
        })?;
        let config = json!({"Entrypoint": ["/agnhost"], "Cmd": ["test-webserver"]});
        write(store, &[&format!("{name}:1.7"), &format!("{name}:1.8")], &[base, tools, &agnhost, &page], &config)?;
    }
    Ok(())
}

fn write(store: &Store, names: &[&str], layers: &[&Layer], config: &Value) -> Result<()> {
    names.iter().try_for_each(|name| store.image(name, layers, config.clone()))
}

/// The layer of a sandbox image.
pub fn pause(tree: &Tree) -> Result<()> {
    tree.compile(PAUSE_C, "/pause", 0o755)
}

/// The layer of busybox.
pub fn base(tree: &Tree) -> Result<()> {
    tree.program(Path::new(BUSYBOX), "/bin/busybox")?;
    // With nsenter, a spec would enter the namespaces of the machine, which it takes for a node.
    let left_out = ["busybox", "sh", "nsenter"];
    for applet in shell::run(BUSYBOX, &["--list"])?.lines().filter(|applet| !left_out.contains(applet)) {
        tree.link(&format!("/bin/{applet}"), "busybox")?;
    }
    tree.program(&installed("bash")?, "/bin/bash")?;
    tree.compile(SH_C, "/bin/sh", 0o755)?;
    tree.file("/etc/passwd", PASSWD)?;
    tree.file("/etc/group", GROUP)?;
    ["/tmp", "/var/tmp", "/root", "/uploads", "/var/log/nginx", "/var/lib/nginx"]
        .iter()
        .try_for_each(|dir| tree.directory(dir, 0o1777))
}

fn network_tools(tree: &Tree) -> Result<()> {
    // Debian's busybox shell would run its own nc and nslookup, whatever PATH says.
    tree.link("/bin/sh", "bash")?;
    // Debian's static busybox crashes on `wget -T`, and its dd lacks `oflag=nocache`.
    for name in ["dig", "nslookup", "curl", "wget", "ip", "ss", "getent", "dd"] {
        tree.program(&installed(name)?, &format!("/usr/bin/{name}"))?;
    }
    // The specs expect busybox's wget, which tries once.
    tree.file("/etc/wgetrc", "tries = 1\n")?;
    tree.program(&installed("nc.openbsd")?, "/usr/bin/nc")
}

pub fn installed(program: &str) -> Result<PathBuf> {
    shell::find_program(program).with_context(|| format!("{program} is not on PATH"))
}

fn remove_if_present(dir: &Path) -> Result<()> {
    if dir.exists() {
        fs::remove_dir_all(dir).with_context(|| format!("failed to remove {}", dir.display()))?;
    }
    Ok(())
}
