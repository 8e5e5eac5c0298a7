//! Reading and writing config.yaml, and carrying it to another machine.

use std::{collections::BTreeMap, path::Path};

use anyhow::{Context as _, Result, anyhow, bail};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use xebec_installer_core::{
    args::{self, ENCRYPTION_FLAG, Move},
    settings::{Settings, VIRTUAL_IP},
};

use xebec_yaml::{documents, is_blank};

use super::config::{Args, Config, FILE_NAME};
use crate::files;

impl Config {
    /// Reads the config.yaml in `dir`, if there is one.
    pub fn load(dir: &Path) -> Result<Option<Self>> {
        Self::read(&dir.join(FILE_NAME))
    }

    pub fn read(path: &Path) -> Result<Option<Self>> {
        let parse = |text: String| Self::parse(&text).with_context(|| format!("{} is invalid", path.display()));
        read_text(path)?.map(parse).transpose()
    }

    /// Whether the config.yaml in `dir` has the section `cluster`.
    pub fn states_cluster(dir: &Path) -> Result<bool> {
        let stated: Value = from_yaml(&read_text(&dir.join(FILE_NAME))?.unwrap_or_default())?;
        Ok(!stated["cluster"].is_null())
    }

    pub fn parse(text: &str) -> Result<Self> {
        let config: Config = from_yaml(text)?;
        config.validate()?;
        Ok(config)
    }

    pub fn to_yaml(&self) -> Result<String> {
        Ok(format!("# Xebec reads this file when its services start.\n{}", serde_saphyr::to_string(self)?))
    }

    /// Leaves a file alone that says the same, with the operator's comments.
    pub fn save(&self, dir: &Path) -> Result<()> {
        let path = dir.join(FILE_NAME);
        if Self::load(dir).is_ok_and(|found| found.as_ref() == Some(self)) {
            // The operator's editor may not have synced it.
            return Ok(std::fs::File::open(path)?.sync_all()?);
        }
        files::replace(&path, self.to_yaml()?)
    }

    /// The part that belongs to the cluster.
    pub fn settings(&self) -> Settings {
        let Config { cluster, args, .. } = self;
        let mut settings = BTreeMap::from([("cluster.domain".to_owned(), cluster.domain.clone())]);
        settings.extend(cluster.virtual_ip.map(|address| (VIRTUAL_IP.to_owned(), address.to_string())));

        for (key, range) in [
            ("podCIDR", Some(cluster.pod_cidr)),
            ("serviceCIDR", Some(cluster.service_cidr)),
            ("secondaryPodCIDR", cluster.secondary_pod_cidr),
            ("secondaryServiceCIDR", cluster.secondary_service_cidr),
        ] {
            settings.extend(range.map(|range| (format!("cluster.{key}"), range.trunc().to_string())));
        }

        // A component's flag overrides the section.
        for (list, flag, range) in [
            (&args.apiserver, "service-cluster-ip-range", cluster.service_cidr),
            (&args.controllers, "cluster-cidr", cluster.pod_cidr),
        ] {
            if let Some(primary) = args::value(list, flag).and_then(|ranges| ranges.split(',').next())
                && primary != range.to_string()
            {
                settings.insert(format!("the flag {flag}"), primary.to_owned());
            }
        }
        Settings(settings)
    }

    /// The file for a machine with another name or address. Says which entries it leaves out.
    pub fn moved(mut self, change: Move) -> Self {
        for list in self.args.lists_mut() {
            for arg in std::mem::take(list) {
                match change.apply(&arg) {
                    Some(arg) => list.push(arg),
                    None => errln!(
                        "warning: left out `{arg}`, which is another machine's; set this one's own in config.yaml"
                    ),
                }
            }
        }
        self
    }

    /// A backup's configuration, under the keys that the machine's own file states as `local_yaml`.
    pub fn under(self, local_yaml: &str, in_place: bool) -> Result<Self> {
        let local = Self::parse(local_yaml)?;
        let stated: Value = from_yaml(local_yaml)?;
        let local_values = json!(local);

        // A master that is rolled back keeps its file, without the keys that it has dropped since.
        let mut values = json!(if in_place { &local } else { &self });
        for section in ["cluster", "backup"] {
            let section_values = values[section].as_object_mut().context("a section is not a map")?;
            for key in stated[section].as_object().into_iter().flat_map(|keys| keys.keys()) {
                match local_values[section].get(key) {
                    Some(value) => section_values.insert(key.clone(), value.clone()),
                    None => section_values.remove(key),
                };
            }
        }

        let mut merged: Self = serde_json::from_value(values)?;
        merged.data_dir = local.data_dir;
        if stated.get("logFormat").is_some() {
            merged.log_format = local.log_format;
        }
        merged.args = merge_args(local.args, self.args.clone(), in_place);

        if let Some(conflict) = merged.settings().conflict(&self.settings()) {
            bail!("refused: {conflict}. Give the file the backup's value");
        }
        merged.validate()?;
        Ok(merged)
    }
}

/// A new machine also gets the flags that only the backup has. Every machine gets the encryption that the data needs.
fn merge_args(mut own: Args, mut archived: Args, in_place: bool) -> Args {
    if let Some(path) = args::value(&archived.apiserver, ENCRYPTION_FLAG) {
        own.apiserver.retain(|arg| args::split(arg).0 != ENCRYPTION_FLAG || args::split(arg).1 == path);
    }

    for (own, archived) in own.lists_mut().into_iter().zip(archived.lists_mut()) {
        let is_taken = |flag: &str| args::value(own, flag).is_none() && (!in_place || flag == ENCRYPTION_FLAG);
        archived.retain(|arg| is_taken(args::split(arg).0));
        own.append(archived);
    }
    own
}

fn from_yaml<T: DeserializeOwned + Default>(text: &str) -> Result<T> {
    let mut documents = documents(text).into_iter().filter(|(_, document)| !is_blank(document));
    let Some((first_line, document)) = documents.next() else { return Ok(T::default()) };
    if let Some((line, _)) = documents.next() {
        bail!("a second document begins at line {line}; the file holds one");
    }

    let parsed: Option<T> = serde_saphyr::from_str(&("\n".repeat(first_line - 1) + &document)).map_err(|error| {
        // The rest of the message quotes the surrounding lines, which may hold secrets.
        let message = error.to_string();
        anyhow!("{}", in_our_words(message.lines().next().unwrap_or_default().trim_start_matches("error: ")))
    })?;
    Ok(parsed.unwrap_or_default())
}

/// Some of the parser's messages speak to the programmer.
fn in_our_words(message: &str) -> String {
    let place = message.split_once(": ").map(|(place, _)| place).filter(|place| place.starts_with("line "));
    let advice = if message.contains("Option<") {
        "a key has no value; give it one, or remove it"
    } else if message.contains("expected string scalar") {
        "expected text; put it in quotes if it ends with a colon, or has one before a space"
    } else {
        return message.to_owned();
    };
    place.map_or_else(|| advice.to_owned(), |place| format!("{place}: {advice}"))
}

/// The text of a config.yaml, if it exists.
pub fn read_text(path: &Path) -> Result<Option<String>> {
    let read = || match std::fs::read(path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => anyhow::Ok(None),
        // YAML ends a line at a lone CR too. Otherwise a first comment would hide the whole file.
        bytes => Ok(Some(xebec_yaml::text(&bytes?)?.replace("\r\n", "\n").replace('\r', "\n"))),
    };
    read().with_context(|| format!("failed to read {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const ARCHIVED: &str = "cluster: {virtualIP: 'fd00::1', serviceCIDR: 10.43.0.0/16}\n\
                            args: {apiserver: [encryption-provider-config=/e, audit-log-path=/a]}";

    fn restored(local: &str, in_place: bool) -> Result<Config> {
        Config::parse(ARCHIVED)?.under(local, in_place)
    }

    #[test]
    fn an_ipv6_virtual_ip_survives_the_file_and_a_join() {
        let file = Config::parse(ARCHIVED).unwrap();
        assert_eq!(file.cluster.virtual_ip, "fd00::1".parse().ok());
        assert_eq!(Config::parse(&file.to_yaml().unwrap()).unwrap(), file);
        assert_eq!(serde_json::from_value::<Config>(json!(file)).unwrap(), file);
    }

    #[test]
    fn an_error_has_its_line_and_speaks_to_the_operator() {
        let error = |text| Config::parse(text).unwrap_err().to_string();
        for (text, line, words) in [
            ("# a\n---\ndataDir:\n", "line 3", "a key has no value"),
            ("args:\n  apiserver:\n  - oidc-username-prefix=oidc:\n", "line 3", "put it in quotes"),
            ("dataDir: /a\n---\ndataDir: /b\n", "line 2", "a second document"),
        ] {
            assert!(error(text).contains(line) && error(text).contains(words), "{}", error(text));
        }

        let file = Config::parse("backup: {interval: 0}\n--- # the end\n").unwrap();
        assert!(file.backup.interval.is_zero());
    }

    #[test]
    fn a_local_file_overrides_only_the_keys_that_it_states() {
        let local = "dataDir: /data\nbackup: {s3: {url: 's3://b'}}";
        assert_eq!(restored(local, false).unwrap(), Config::parse(&format!("{ARCHIVED}\n{local}")).unwrap());
        assert_eq!(
            restored("cluster: {virtualIP: 192.0.2.1}", false).unwrap().cluster.virtual_ip,
            "192.0.2.1".parse().ok()
        );
    }

    #[test]
    fn a_restore_never_changes_a_range_or_drops_the_encryption() {
        for local in ["cluster: {serviceCIDR: 10.96.0.0/16}", "args: {controllers: [cluster-cidr=10.1.0.0/16]}"] {
            assert!(restored(local, false).unwrap_err().to_string().contains("cannot change after `init`"));
        }

        let local = "cluster: {serviceCIDR: 10.43.0.0/16}\nargs: {apiserver: [a=b, encryption-provider-config=/new]}";
        assert_eq!(restored(local, true).unwrap().args.apiserver, ["a=b", "encryption-provider-config=/e"]);
    }
}
