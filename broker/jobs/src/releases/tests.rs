//! Copies releases from folders and from a web server.

use std::fs;
use std::path::PathBuf;

use axum::Router;
use axum::extract::Path;
use axum::http::StatusCode;
use axum::response::Redirect;
use axum::routing::get;
use selvedge_proto::relay::ReleaseChunkRequest;
use selvedge_storage::room::Usage;
use selvedge_update::testing::Signer;
use selvedge_update::{Manifest, Version};
use tempfile::TempDir;

use super::cache::Cache;
use super::origin::{Error, Origin, require_package};
use super::source_url::SourceUrl;
use super::{folder, read_chunk};
use crate::Site;

const DEB: &str = "selvedge_1.2.0_amd64.deb";
const RPM: &str = "selvedge_1.2.0_amd64.rpm";
const IMAGE: &str = "selvedge_1.2.0_amd64.oci.tar";
const CONTENT: &[u8] = b"package";
const TRUSTED_KEY: u8 = 1;

struct Mirror {
    dir: TempDir,
    site: Site,
    cache: Cache,
}

impl Mirror {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let site =
            Site { packages: dir.path().join("own"), release_cache: dir.path().join("cache"), ..Site::default() };
        Self { cache: Cache::new(&site), dir, site }
    }

    fn publish(&self, folder: &str, key: u8) -> PathBuf {
        let path = self.dir.path().join(folder);
        fs::create_dir_all(&path).unwrap();
        Signer::new(key).publish(&path, &version(), &[(DEB, CONTENT), (RPM, CONTENT), (IMAGE, CONTENT)]);
        path
    }

    async fn fill(&mut self, last: Origin) -> Result<(), Error> {
        let origins =
            [Origin::Folder(self.site.packages.clone()), Origin::Folder(self.site.release_cache.clone()), last];
        self.cache.fill(&origins, &Signer::new(TRUSTED_KEY).keys(), &version()).await
    }

    async fn served(&self, name: &str, offset: u64) -> Option<Vec<u8>> {
        read_chunk(&self.site, &ReleaseChunkRequest { name: name.to_owned(), offset }).await.ok()
    }

    async fn cached(&self) -> Vec<String> {
        folder::names(&self.site.release_cache).await
    }
}

/// A disk of 10,000 MiB, which is full with 500 MiB left.
fn disk(free_mib: u64) -> Usage {
    Usage { path: PathBuf::new(), percent: 100 - free_mib / 100, free_bytes: free_mib << 20, total_bytes: 10_000 << 20 }
}

fn version() -> Version {
    "1.2.0".parse().unwrap()
}

#[tokio::test]
async fn the_available_packages_are_copied_and_kept_while_they_are_wanted() {
    let mut mirror = Mirror::new();
    let other = mirror.publish("other", TRUSTED_KEY);
    fs::remove_file(other.join(RPM)).unwrap();
    mirror.fill(Origin::Folder(other.clone())).await.unwrap();
    fs::remove_dir_all(&other).unwrap();
    fs::write(mirror.site.release_cache.join("partial"), "x").unwrap();
    mirror.cache.retain(&[version()]).await.unwrap();
    mirror.fill(Origin::Folder(other)).await.unwrap();
    assert_eq!(mirror.cached().await.len(), 3, "the manifest, its signature and one package");
    assert_eq!(mirror.served(DEB, 4).await.unwrap(), b"age");

    mirror.cache.retain(&[]).await.unwrap();
    assert!(mirror.cached().await.is_empty());
}

#[tokio::test]
async fn a_missing_unsigned_or_wrongly_signed_release_is_not_copied() {
    let mut mirror = Mirror::new();
    let other = mirror.publish("other", TRUSTED_KEY + 1);
    assert!(matches!(mirror.fill(Origin::Folder(other.clone())).await, Err(Error::Rejected { .. })));
    let signature = Manifest::signature_name(&version());
    fs::remove_file(other.join(&signature)).unwrap();
    assert!(mirror.fill(Origin::Folder(other.clone())).await.unwrap_err().is_missing(&signature));
    fs::remove_dir_all(&other).unwrap();
    assert!(matches!(mirror.fill(Origin::Folder(other)).await, Err(Error::NotFound(_))));
    assert!(mirror.cached().await.is_empty());
}

#[tokio::test]
async fn a_release_needs_at_least_one_package() {
    let mirror = Mirror::new();
    let own = mirror.publish("own", TRUSTED_KEY);
    let manifest = Manifest::read(&own, &Signer::new(TRUSTED_KEY).keys(), &version()).unwrap();
    let origins = [Origin::Folder(own.clone())];
    for name in [IMAGE, DEB, RPM] {
        require_package(&origins, &manifest).await.unwrap();
        fs::remove_file(own.join(name)).unwrap();
    }
    assert!(matches!(require_package(&origins, &manifest).await, Err(Error::NoPackages(_))));
}

#[tokio::test]
async fn a_damaged_package_is_reported_and_the_others_are_copied() {
    for damaged in ["pickage", "pack", "package and more"] {
        let mut mirror = Mirror::new();
        let other = mirror.publish("other", TRUSTED_KEY);
        fs::write(other.join(DEB), damaged).unwrap();
        assert!(matches!(mirror.fill(Origin::Folder(other)).await, Err(Error::Rejected { .. })), "{damaged}");
        assert_eq!(mirror.served(DEB, 0).await, None);
        assert_eq!(mirror.served(RPM, 0).await.unwrap(), CONTENT);
    }
}

#[tokio::test]
async fn a_copy_is_served_in_place_of_a_damaged_file_until_that_is_repaired() {
    let mut mirror = Mirror::new();
    let own = mirror.publish("own", TRUSTED_KEY);
    let other = mirror.publish("other", TRUSTED_KEY);
    fs::write(own.join(DEB), "pickage").unwrap();
    mirror.fill(Origin::Folder(other.clone())).await.unwrap();
    assert_eq!(mirror.cached().await, [DEB]);
    assert_eq!(mirror.served(DEB, 0).await.unwrap(), CONTENT);

    fs::write(own.join(DEB), CONTENT).unwrap();
    mirror.fill(Origin::Folder(other)).await.unwrap();
    assert!(mirror.cached().await.is_empty());
}

#[tokio::test]
async fn a_package_above_the_size_limit_is_not_copied() {
    let mut mirror = Mirror::new();
    let other = mirror.publish("other", TRUSTED_KEY);
    fs::create_dir(&mirror.site.release_cache).unwrap();
    let sparse = fs::File::create(mirror.site.release_cache.join("selvedge_1.1.0_amd64.deb")).unwrap();
    sparse.set_len(2 << 30).unwrap();
    assert!(matches!(mirror.fill(Origin::Folder(other)).await, Err(Error::CacheFull(_))));
    assert_eq!(mirror.served(DEB, 0).await, None);
}

#[tokio::test]
async fn copies_leave_room_on_the_data_disk_and_are_deleted_when_it_is_full() {
    let mut mirror = Mirror::new();
    let other = mirror.publish("other", TRUSTED_KEY);
    mirror.cache.measure_disk = |_| Ok(disk(1_000));
    assert!(matches!(mirror.fill(Origin::Folder(other.clone())).await, Err(Error::DiskFull(_))));
    assert_eq!(mirror.served(DEB, 0).await, None);

    mirror.cache.measure_disk = |_| Ok(disk(1_100));
    mirror.fill(Origin::Folder(other)).await.unwrap();
    assert_eq!(mirror.served(DEB, 0).await.unwrap(), CONTENT);

    mirror.cache.measure_disk = |_| Ok(disk(500));
    mirror.cache.retain(&[version()]).await.unwrap();
    assert!(mirror.cached().await.is_empty());
}

#[tokio::test]
async fn a_source_url_may_name_the_version_and_redirect_a_few_times() {
    let mut mirror = Mirror::new();
    let other = mirror.publish("other", TRUSTED_KEY);
    let asset = move |Path(name): Path<String>| {
        std::future::ready(fs::read(other.join(name)).map_err(|_| StatusCode::NOT_FOUND))
    };
    let router = Router::new()
        .route("/v1.2.0/{name}", get(async |Path(name): Path<String>| Redirect::to(&format!("/assets/{name}"))))
        .route("/loop/{name}", get(async || Redirect::to("/loop/again")))
        .route("/assets/{name}", get(asset));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move { axum::serve(listener, router).await });
    let url = |path: &str| Origin::Url(SourceUrl::new(&format!("http://{address}/{path}"), &version(), &[]).unwrap());

    for (path, reason) in [("loop", "too many redirects"), ("v9", "404 Not Found")] {
        let error = mirror.fill(url(path)).await.unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    }
    mirror.fill(url("v{version}/")).await.unwrap();
    assert_eq!(mirror.served(DEB, 0).await.unwrap(), CONTENT);
}

#[test]
fn a_source_url_is_a_web_folder_without_secrets() {
    for url in ["a.example", "file:///srv", "https://ann:secret@a.example", "https://a.example/?token=x"] {
        assert!(SourceUrl::new(url, &version(), &[]).is_err(), "{url}");
    }
}
