//! The portal, between real browsers or raw requests and applications behind a real connector.

mod acme;
mod application;
mod bad_input;
mod browser;
pub mod built_in;
mod overload;
mod programs;
mod protocols;
mod real;
mod sessions;
mod signing_in;
pub mod visitor;

use std::net::SocketAddr;
use std::path::PathBuf;

use selvedge_e2e::shop::Shop;
use selvedge_e2e::{free_ports, http_get, text, wait};

use application::Application;
use visitor::Visitor;

/// Host names of the start page and of the application.
const START: &str = "apps.portal.test";
const APP: &str = "app.portal.test";

/// A portal that presents [`Application`], which `ann` may use and `bob` may not.
struct Front {
    shop: Shop,
    application: Application,
    /// The OpenID Connect provider.
    provider: SocketAddr,
    listen: SocketAddr,
    health: SocketAddr,
}

impl Front {
    /// With a certificate from files.
    fn open() -> Self {
        let mut front = Self::prepare();
        front.start("portal", &front.in_files());
        front
    }

    /// Everything but the portal.
    fn prepare() -> Self {
        Self::with_brokers(1)
    }

    fn with_brokers(count: usize) -> Self {
        let (mut shop, provider) = crate::provider::shop(count, "");
        let hosts = ["app.internal", "chat.internal", "files.internal", "code.internal", "lab.internal"];
        shop.deployment.connector("connector", &hosts);
        let [listen, health] = free_ports();
        let front = Self { shop, application: Application::start(), provider, listen, health };
        front.group("");
        front.present("app", front.application.address.port(), "");
        front
    }

    fn apply(&self, yaml: &str) {
        let output = self.shop.deployment.apply(yaml);
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }

    fn group(&self, more: &str) {
        self.apply(&format!(
            "kind: PortalGroup\nname: partners\nhostname: {START}\nport: {}\n{more}",
            self.listen.port()
        ));
    }

    /// Presents `NAME.internal` as `LABELS.portal.test`, to the group `sales`. The name is the first label.
    fn present(&self, labels: &str, port: u16, more: &str) {
        let name = labels.split('.').next().expect("a label");
        self.apply(&format!(
            "kind: Segment\nname: {name}\nhosts: [{name}.internal]\ntcp: [{port}]\nconnector_groups: [here]\n---\n\
             kind: Policy\nname: {name}\nallow: {{groups: [sales], segments: [{name}]}}\n---\n\
             kind: WebApplication\nname: {name}\nhostname: {labels}.portal.test\nportal_group: partners\nsegment: {name}\n{more}"
        ));
    }

    /// Writes a certificate that is signed by itself, and returns its file and that of its key.
    fn certificate(&self, file: &str, names: &str) -> [PathBuf; 2] {
        let own = rcgen::generate_simple_self_signed(names.split(' ').map(str::to_owned).collect::<Vec<_>>())
            .expect("a certificate");
        [("crt", own.cert.pem()), ("key", own.signing_key.serialize_pem())].map(|(extension, pem)| {
            let path = self.shop.deployment.path(&format!("{file}.{extension}"));
            std::fs::write(&path, pem).expect("a file");
            path
        })
    }

    fn in_files(&self) -> String {
        let [certificate, key] = self.certificate("public", "*.portal.test *.apps.portal.test");
        format!("[[certificates]]\ncertificate = {certificate:?}\nkey = {key:?}\n")
    }

    /// Enrols a portal unless it has run before, and starts it with more settings.
    fn start(&mut self, name: &str, more: &str) {
        self.spawn(name, more);
        wait("the portal", || http_get(self.health, "/readyz").is_some_and(|it| it.starts_with("HTTP/1.1 200")));
    }

    /// The same, without waiting until it is ready.
    fn spawn(&mut self, name: &str, more: &str) {
        let (deployment, listen, health) = (&mut self.shop.deployment, self.listen, self.health);
        let (state, config, web) =
            (deployment.path(name), deployment.path(&format!("{name}.toml")), deployment.brokers[0].web.to_string());
        if !state.exists() {
            let secret = deployment.secret("portal", "partners");
            deployment.ok(&[
                "portal",
                "enrol",
                "--web",
                &web,
                "--secret",
                &secret,
                "--name",
                name,
                "--state",
                text(&state),
            ]);
        }
        let settings = format!("state = {state:?}\nlisten = \"{listen}\"\nhealth = \"{health}\"\n{more}");
        std::fs::write(&config, settings).expect("a file");
        deployment.spawn(name, &["portal", "run", "--config", text(&config)]);
    }

    fn url(&self, hostname: &str, path: &str) -> String {
        format!("https://{hostname}:{}{path}", self.listen.port())
    }

    /// `ann`, signed in at the application.
    fn ann(&self) -> Visitor {
        let mut ann = Visitor::new("ann");
        wait("the application", || ann.open(&self.url(APP, "/")).status == 200);
        ann
    }
}
