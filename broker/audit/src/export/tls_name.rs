//! Receivers whose certificate has another name (`tls_name`) than their address.

use reqwest::dns::{Addrs, Name, Resolve, Resolving};

use super::guard;

/// Resolves every name to one `host:port`, unless that has a forbidden address.
pub(super) struct AtHost(pub(super) String);

impl Resolve for AtHost {
    fn resolve(&self, _: Name) -> Resolving {
        let address = self.0.clone();
        Box::pin(async move { Ok(Box::new(guard::resolve(&address).await?.into_iter()) as Addrs) })
    }
}
