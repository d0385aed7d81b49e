//! A Secret in this pod's namespace.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1;
use kube::Api;
use kube::api::{Patch, PatchParams};
use serde_json::json;

use crate::{Error, connect, in_time};

/// An existing Secret.
pub struct Secret {
    api: Api<v1::Secret>,
    name: String,
}

impl Secret {
    /// Prepares requests for a Secret; sends none.
    pub async fn named(name: &str) -> Result<Self, Error> {
        Ok(Self { api: Api::default_namespaced(connect().await?), name: name.to_owned() })
    }

    /// Its values by key, without surrounding white space. Leaves out those that are empty or not text.
    pub async fn read(&self) -> Result<BTreeMap<String, String>, Error> {
        let data = in_time(self.api.get(&self.name)).await?.data.unwrap_or_default();
        let text = |bytes: &[u8]| Some(selvedge_proto::text_file::decode(bytes).ok()?.trim().to_owned());
        let values = data.into_iter().filter_map(|(key, value)| Some((key, text(&value.0)?)));
        Ok(values.filter(|(_, value)| !value.is_empty()).collect())
    }

    /// Its resource version, which every change replaces.
    pub async fn version(&self) -> Result<Option<String>, Error> {
        Ok(in_time(self.api.get_metadata(&self.name)).await?.metadata.resource_version)
    }

    /// Sets one key and removes others. Returns false, and changes nothing, if the Secret no longer has this version.
    pub async fn set_if_unchanged(&self, version: &str, key: &str, value: &str, stale: &[&str]) -> Result<bool, Error> {
        let data: BTreeMap<&str, Option<&str>> = stale.iter().map(|key| (*key, None)).collect();
        let patch = json!({ "metadata": { "resourceVersion": version }, "data": data, "stringData": { key: value } });
        match in_time(self.api.patch(&self.name, &PatchParams::default(), &Patch::Merge(patch))).await {
            Err(Error::Api(error)) if matches!(&*error, kube::Error::Api(status) if status.code == 409) => Ok(false),
            outcome => outcome.map(|_| true),
        }
    }

    /// Sets these keys, and keeps the others.
    pub async fn add(&self, values: &BTreeMap<&str, &str>) -> Result<(), Error> {
        let patch = Patch::Merge(json!({ "stringData": values }));
        in_time(self.api.patch(&self.name, &PatchParams::default(), &patch)).await.map(drop)
    }
}
