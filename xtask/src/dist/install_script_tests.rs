//! The install script, on a folder with the names and checksums of `dist`.

use super::*;

#[test]
fn only_the_package_that_the_checksums_name_is_installed() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).display().to_string();
    let tarball = path(&format!("xebec-{VERSION}-linux-{}.tar.gz", Architecture::native().unwrap().debian_name()));
    fs::copy(build::root().join(INSTALL_SCRIPT), path("install.sh")).unwrap();
    fs::write(path("content"), "").unwrap();
    fs::write(path(&format!("xebec-{VERSION}-linux-riscv64.tar.gz")), "").unwrap();
    shell::run("tar", &["-C", &path(""), "-czf", &tarball, "content"]).unwrap();
    write_checksums(dir.path()).unwrap();

    let install = |prefix: &str, flags: &[&str]| {
        let result = shell::run(
            "sh",
            &[&[&path("install.sh"), &path(""), "--format", "tar", "--prefix", &path(prefix)], flags].concat(),
        );
        assert_eq!(dir.path().join(prefix).join("content").exists(), result.is_ok());
        result.map_err(|error| error.to_string())
    };

    install("good", &[]).unwrap();
    assert!(install("pinned", &["--sums-sha256", "0"]).unwrap_err().contains("SHA256SUMS has the SHA-256"));

    shell::run("tar", &["-C", &path(""), "-czf", &tarball, "content", "install.sh"]).unwrap();
    assert!(install("changed", &[]).unwrap_err().contains(".tar.gz has the SHA-256"));
}
