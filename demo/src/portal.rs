//! A portal that presents the crm to browsers, under names that browsers resolve to this machine.

use std::path::Path;

use rustls::pki_types::CertificateDer;
use selvedge_launcher::Process;

use super::world::World;

/// The usual port for browsers.
const PORT: u16 = 8_443;

/// The running portal.
pub struct Portal {
    pub process: Process,
    /// Signed by itself, so browsers warn about it.
    pub certificate: CertificateDer<'static>,
    port: u16,
}

impl Portal {
    /// Host name of the start page.
    pub const START: &str = "apps.demo.localhost";
    /// Host name of the crm.
    pub const CRM: &str = "crm.demo.localhost";

    pub async fn start(world: &mut World) -> anyhow::Result<Self> {
        let (listen, health) = (world.ports.reserve(PORT).await?, world.ports.reserve(0).await?);
        let objects = world.dir().join("policy/portal.yaml");
        let text = format!(
            "kind: PortalGroup\nname: public\nhostname: {}\nport: {}\n---\nkind: WebApplication\nname: crm\nhostname: {}\n\
             portal_group: public\nsegment: crm\ntitle: CRM\ndescription: Customers and deals\ntoken_life_s: 2592000\n",
            Self::START,
            listen.port(),
            Self::CRM
        );
        std::fs::write(&objects, text)?;
        world.cli.ok(&["apply", "-f", &objects.to_string_lossy()]).await?;

        let state = world.dir().join("portal");
        world.enrol("portal", "portal-1", "public", &state).await?;
        let own = rcgen::generate_simple_self_signed(["*.demo.localhost".to_owned()])?;
        let [certificate, key, file] = ["crt", "key", "toml"].map(|extension| state.with_extension(extension));
        std::fs::write(&certificate, own.cert.pem())?;
        std::fs::write(&key, own.signing_key.serialize_pem())?;
        let config = format!(
            "state = {state:?}\nlisten = \"{listen}\"\nhealth = \"{health}\"\n\n\
             [[certificates]]\ncertificate = {certificate:?}\nkey = {key:?}\n"
        );
        std::fs::write(&file, config)?;
        let arguments = [Path::new("portal"), Path::new("run"), Path::new("--config"), &file].map(Into::into);
        let mut process = Process::new("portal-1", arguments.into(), world.dir().join("logs/portal-1.log"));
        process.start()?;
        process.wait_ready(health).await?;
        Ok(Self { process, certificate: own.cert.der().clone(), port: listen.port() })
    }

    /// The first page at one of its host names.
    pub fn url(&self, hostname: &str) -> String {
        format!("https://{hostname}:{}/", self.port)
    }
}
