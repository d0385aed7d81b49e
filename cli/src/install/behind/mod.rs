//! `--behind`: a broker on a server whose port 443 belongs to nginx, Caddy or Traefik.

mod snippet;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use anyhow::{Context as _, ensure};
use ipnet::IpNet;
use selvedge_broker::config::Valid;
use selvedge_domain::segment::parse_network;
use serde_json::{Value, json};

use crate::output;

/// Privileged, so that no other user can take it while the broker is stopped, and pose as the sign-in page.
const LISTEN_PORT: u16 = 543;
/// Brokers use mutual TLS with each other, which cannot pass a web server that terminates TLS.
const PEER_PORT: u16 = 7_443;

#[derive(Debug, clap::Args)]
pub(super) struct Behind {
    /// Broker: share port 443 with this web server, and print its configuration
    #[arg(long, value_name = "SERVER")]
    behind: Option<Server>,
    /// With `--behind`: what the web server does with TLS (default: `passthrough`; for Caddy, `terminate`)
    #[arg(long, value_name = "MODE", requires = "behind")]
    tls: Option<Tls>,
    /// With `--behind`: the address that the web server connects to (default: 127.0.0.1:543)
    #[arg(long, value_name = "ADDR", requires = "behind")]
    listen: Option<SocketAddr>,
    /// With `--behind`: the address or network that the web server connects from; may be repeated (default: 127.0.0.1)
    #[arg(long, value_name = "NETWORK", requires = "behind", value_delimiter = ',', value_parser = network)]
    proxy_from: Vec<IpNet>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Server {
    Nginx,
    Caddy,
    Traefik,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Tls {
    Passthrough,
    Terminate,
}

impl Behind {
    pub(super) fn is_given(&self) -> bool {
        self.behind.is_some()
    }

    pub(super) fn terminates(&self) -> bool {
        self.tls.map_or(self.behind == Some(Server::Caddy), |tls| tls == Tls::Terminate)
    }

    /// Adapts the settings of a new `broker.toml`, whose `listen` is the public port.
    pub(super) fn configure(
        &self,
        settings: &mut Value,
        host: &str,
        port: u16,
        is_container: bool,
    ) -> anyhow::Result<()> {
        let Some(server) = self.behind else { return Ok(()) };
        snippet::template(server, self.terminates())?;
        let public: SocketAddr = settings["listen"].as_str().context("`listen` is missing")?.parse()?;
        let loopback = IpAddr::V4(Ipv4Addr::LOCALHOST);
        let usual = SocketAddr::new(if is_container { public.ip() } else { loopback }, LISTEN_PORT);
        let listen = self.listen.unwrap_or(usual);
        // The next two are for `listen_local` and for nginx's other sites.
        ensure!((1..=65_533).contains(&listen.port()), "`--listen` needs a port from 1 to 65533");
        let proxies = if self.proxy_from.is_empty() {
            ensure!(
                listen.ip() == loopback,
                "listening on {listen} needs `--proxy-from`: the address that the web server connects from"
            );
            loopback.to_string()
        } else {
            self.proxy_from.iter().map(IpNet::to_string).collect::<Vec<_>>().join(",")
        };
        settings["listen"] = json!(listen);
        // Neighbouring containers reach the broker by its public name and port.
        let local = if is_container { public } else { SocketAddr::new(loopback, listen.port() + 1) };
        settings["listen_local"] = json!(local);
        for listener in ["edge", "web", "peer"] {
            settings[listener]["advertise"] = json!(format!("{host}:{port}"));
        }
        if self.terminates() {
            settings["web"]["forwarded_for_from"] = json!(proxies);
            let bind = SocketAddr::new(public.ip(), PEER_PORT);
            settings["peer"] = json!({ "bind": bind, "advertise": format!("{host}:{PEER_PORT}") });
            settings.as_object_mut().context("the settings are not a table")?.remove("acme");
        } else {
            settings["proxy_protocol_from"] = json!(proxies);
        }
        Ok(())
    }

    /// Refuses options that contradict an existing configuration.
    pub(super) fn check(&self, config: &Valid, port: Option<u16>) -> anyhow::Result<()> {
        let Some(server) = self.behind else { return Ok(()) };
        let is_terminated = config.is_tls_terminated();
        let proxies = if is_terminated { &config.web.forwarded_for_from } else { &config.proxy_protocol_from };
        for (option, agrees) in [
            ("--behind", config.listen.is_some() && !proxies.is_empty()),
            ("--tls", self.tls.is_none() || self.terminates() == is_terminated),
            ("--listen", self.listen.is_none() || self.listen == config.listen),
            ("--proxy-from", self.proxy_from.is_empty() || self.proxy_from == *proxies),
            ("--port", port.is_none_or(|port| config.web.advertised().ends_with(&format!(":{port}")))),
        ] {
            ensure!(
                agrees,
                "/etc/selvedge/broker.toml exists, and does not agree with `{option}`: edit the file, or remove it"
            );
        }
        snippet::template(server, is_terminated).map(drop)
    }

    /// Prints the web server's configuration. `portal_names` are those that the built-in portal serves so far.
    pub(super) fn print(&self, config: &Valid, portal_names: &[String]) -> anyhow::Result<()> {
        let Some(server) = self.behind else {
            if config.listen_local.is_some() {
                output::line("this broker is behind a web server, whose configuration `--behind SERVER` prints")?;
            }
            return Ok(());
        };
        let text = snippet::render(server, config, portal_names)?;
        output::result("web_server_configuration", &text);
        output::line(format_args!(
            "\nLinks and other machines work once the web server has this configuration:\n\n# BEGIN Selvedge\n{text}# END Selvedge\n"
        ))?;
        if config.is_tls_terminated() {
            output::line(format_args!(
                "The web server holds the certificate. It sees sign-ins, the console, SCIM and web applications, but not\n\
                 clients' sessions. If you add brokers, let them reach {}.",
                config.peer.advertised()
            ))
        } else if let Some(acme) = &config.acme {
            output::line(format_args!(
                "As soon as a connection comes through it, the broker orders its certificate from {}, under that CA's terms.",
                acme.directory
            ))
        } else {
            Ok(())
        }
    }
}

fn network(text: &str) -> Result<IpNet, &'static str> {
    let network = parse_network(text).ok_or("expected an address, or a network such as `172.18.0.0/16`")?;
    if network.prefix_len() == 0 { Err("every caller could then claim any address") } else { Ok(network) }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;
    use selvedge_broker::config::{Config, Sources};

    use super::*;

    #[derive(clap::Parser)]
    struct Options {
        #[command(flatten)]
        all: Behind,
    }

    fn options(words: &str) -> anyhow::Result<Behind> {
        Ok(Options::try_parse_from(format!("setup --behind {words}").split(' '))?.all)
    }

    fn config(words: &str) -> anyhow::Result<Valid> {
        let mut settings = json!({
            "data_dir": "/d", "name": "a", "region": "r", "host": "a.example", "listen": "0.0.0.0:443",
            "acme": { "agree_to_terms": true },
        });
        options(words)?.configure(&mut settings, "a.example", 443, false)?;
        let file = tempfile::NamedTempFile::new()?;
        std::fs::write(file.path(), toml::to_string(&settings)?)?;
        Ok(Config::read(&Sources::file(file.path()))?.config)
    }

    #[test]
    fn every_mode_advertises_the_public_port_and_has_a_complete_snippet() {
        for words in ["nginx", "nginx --tls terminate", "caddy", "traefik", "traefik --tls terminate"] {
            let (behind, config) = (options(words).unwrap(), config(words).unwrap());
            behind.check(&config, Some(443)).unwrap();
            assert_eq!(config.login_url(), "https://a.example");
            assert_eq!(config.acme.is_none(), behind.terminates());
            assert_eq!(config.peer.advertised() == "a.example:7443", behind.terminates());
            let text = snippet::render(behind.behind.unwrap(), &config, &["wiki.example".to_owned()]).unwrap();
            assert!(["a.example", "wiki.example", "127.0.0.1:543"].iter().all(|part| text.contains(part)), "{text}");
            assert!(!text.contains('@'), "{text}");
        }
    }

    #[test]
    fn options_that_cannot_work_are_refused() {
        for (words, why) in [
            ("caddy --tls passthrough", "--tls terminate"),
            ("nginx --listen 0.0.0.0:543", "--proxy-from"),
            ("nginx --listen 127.0.0.1:65535", "65533"),
            ("nginx --listen 127.0.0.1:9442", "already used"),
            ("nginx --proxy-from 0.0.0.0/0", "any address"),
        ] {
            let error = config(words).unwrap_err().to_string();
            assert!(error.contains(why), "{words}: {error}");
        }
    }

    #[test]
    fn a_repeated_run_keeps_the_mode_and_refuses_another() {
        let config = config("nginx --tls terminate").unwrap();
        options("traefik").unwrap().check(&config, None).unwrap();
        for words in ["nginx --tls passthrough", "nginx --listen 127.0.0.1:8000", "nginx --proxy-from 10.0.0.1"] {
            assert!(options(words).unwrap().check(&config, None).is_err(), "{words}");
        }
    }
}
