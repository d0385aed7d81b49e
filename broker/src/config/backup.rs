//! The table `backup`: when and where a broker writes backups.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::audit::Age;
use super::layers::{Layers, Origin, Shown};
use super::{Config, SealConfig};
use crate::web::backup::{Bucket, Settings, Source, Storage};

const INTERVAL_DEFAULT: Duration = Duration::from_secs(86_400);
const KEEP_DEFAULT: u32 = 14;
/// Instead of a key's ID: use `AWS_*` variables or the machine's role. Never implied, because it asks the metadata service.
const KEY_ID_AUTO: &str = "auto";

pub(super) fn read(from: &mut Layers) -> Settings {
    let enabled = from.or("backup.enabled", true);
    let to: Option<String> = from.optional("backup.to");
    let interval = from.or("backup.interval", Age(INTERVAL_DEFAULT)).0;
    let keep = from.or("backup.keep", KEEP_DEFAULT);
    let endpoint: Option<String> = from.optional("backup.s3_endpoint");
    let usual_region =
        ["AWS_REGION", "AWS_DEFAULT_REGION"].into_iter().flat_map(std::env::var).find(|it| !it.is_empty());
    let region = from.or("backup.s3_region", usual_region.unwrap_or_else(|| "us-east-1".to_owned()));
    let key_id: Option<String> = from.optional("backup.s3_key_id");
    let secret_file: Option<PathBuf> = from.optional("backup.s3_secret_file");

    let mut check = |field: &'static str, is_valid: bool, rule: &str| {
        if !is_valid {
            from.problem(from.place_of(field), format!("`{field}`: {rule}"));
        }
    };
    let is_place = |to: &str| to.starts_with('/') || is_url(to, &["s3://"]);
    check("backup.to", to.as_deref().is_none_or(is_place), "must be an absolute path or `s3://BUCKET/FOLDER`");
    check("backup.keep", keep > 0, "must be at least 1");
    let is_http = endpoint.as_deref().is_none_or(|url| is_url(url, &["https://", "http://"]));
    check("backup.s3_endpoint", is_http, "must be an `https` or `http` URL");
    let has_credentials = key_id.is_some() || to.as_deref().is_none_or(|to| !to.starts_with("s3://"));
    check("backup.to", has_credentials, "needs `backup.s3_key_id`: an access key ID, or `auto` for the machine's role");
    let is_paired = key_id.as_deref().is_some_and(|id| id != KEY_ID_AUTO) == secret_file.is_some();
    check("backup.s3_key_id", is_paired, "must be set together with `backup.s3_secret_file`, or be `auto` without it");

    let to = to.map(|to| match to.strip_prefix("s3://") {
        Some(rest) => {
            let (name, prefix) = rest.split_once('/').unwrap_or((rest, ""));
            let access_key = key_id.zip(secret_file);
            Storage::Bucket(Bucket { name: name.to_owned(), prefix: prefix.to_owned(), endpoint, region, access_key })
        }
        None => Storage::Directory(PathBuf::from(&to)),
    });
    Settings { enabled, to, interval, keep }
}

fn is_url(text: &str, schemes: &[&str]) -> bool {
    schemes.iter().any(|scheme| text.starts_with(*scheme)) && reqwest::Url::parse(text).is_ok_and(|url| url.has_host())
}

impl Config {
    /// What to back up, given the file that this configuration was read from and the origins of its values.
    pub fn backup_source(&self, file: &Path, shown: &[Shown]) -> Source {
        let overrides = shown.iter().filter(|it| matches!(it.origin, Origin::Variable(_) | Origin::Flag(_)));
        // A key of `peer_via` can be given twice. The last one counts, and TOML allows only one.
        let overrides: BTreeMap<_, _> = overrides.filter_map(|it| Some((&it.field, it.value.as_ref()?))).collect();
        let overrides = overrides.iter().map(|(field, value)| format!("{field} = {value}\n")).collect();
        let mut files = vec![self.web.certificate.clone(), self.web.key.clone(), self.country_db.clone()];
        if let Some(acme) = &self.acme {
            files.extend([acme.ca.clone(), acme.eab_key_file.clone()]);
        }
        if let SealConfig::File(path) = &self.seal {
            files.push(Some(path.clone()));
        }
        if let Some(Storage::Bucket(Bucket { access_key: Some((_, path)), .. })) = &self.backup.to {
            files.push(Some(path.clone()));
        }
        Source {
            settings: self.backup.clone(),
            broker: self.name.clone(),
            data_dir: self.data_dir.clone(),
            node_dir: self.node_dir(),
            issuer_dir: self.issuer_dir(),
            seal: self.issuer_seal(),
            config: file.to_owned(),
            overrides,
            files: files.into_iter().flatten().collect(),
        }
    }
}
