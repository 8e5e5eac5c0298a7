//! The files that a package has beside the binary, made from the command line's own definition.

use std::{fs, path::Path};

use anyhow::{Context as _, Result};
use clap::Command;
use clap_complete::Shell;
use xebec_installer::machine::packaged_units;

const COMPLETIONS: [(Shell, &str); 3] = [
    (Shell::Bash, "share/bash-completion/completions/xebec"),
    (Shell::Fish, "share/fish/vendor_completions.d/xebec.fish"),
    (Shell::Zsh, "share/zsh/vendor-completions/_xebec"),
];

fn completion(mut command: Command, shell: Shell) -> Vec<u8> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut command, "xebec", &mut script);
    script
}

pub fn print_completion(command: Command, shell: Shell) -> Result<()> {
    print!("{}", String::from_utf8(completion(command, shell))?);
    Ok(())
}

pub fn write_files(command: Command, prefix: &Path) -> Result<()> {
    let completions = COMPLETIONS.map(|(shell, path)| (path.to_owned(), completion(command.clone(), shell)));
    let units = packaged_units().map(|(name, text)| (format!("lib/systemd/system/{name}"), text.into_bytes()));
    for (path, content) in completions.into_iter().chain(units) {
        let path = prefix.join(path);
        path.parent().map(fs::create_dir_all).transpose()?;
        fs::write(&path, content).with_context(|| format!("failed to write {}", path.display()))?;
    }
    let man = prefix.join("share/man/man1");
    fs::create_dir_all(&man)?;
    clap_mangen::generate_to(command, &man).with_context(|| format!("failed to write to {}", man.display()))
}
