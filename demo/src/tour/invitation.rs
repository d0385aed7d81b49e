//! Somebody whom no directory knows is invited, chooses a password, signs in, and loses access by a reset.

use std::process::Stdio;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, ensure};
use aws_lc_rs::hmac;
use tokio::io::{AsyncBufReadExt as _, BufReader};

use super::super::apps;
use super::super::browser::Browser;
use super::super::provision::until;
use super::{CLIENT_LIMIT, Tour};

const USER: &str = "guest@elsewhere.test";
const PASSWORD: &str = "three plain words";
const POLICY: &str = "kind: Policy\nname: guests\nallow: {groups: [guests], segments: [crm]}\n";

impl Tour {
    pub(super) async fn invited(&mut self) -> anyhow::Result<String> {
        let cli = &self.world.cli;
        let applied = cli.run(["apply", "-f", "-"], POLICY.as_bytes()).await?;
        ensure!(applied.code == Some(0), "{}", applied.err);
        let added = cli.json(&["user", "create", USER, "--group", "guests", "--json"]).await?;
        let link = added["invitation"].as_str().context("no invitation")?;
        let (web, _) = link.split_once("/login/").context("the link has no path")?;
        let mut browser = Browser::new(self.world.pin)?;
        browser.open(link).await?;
        let seed = data_encoding::BASE32_NOPAD.decode(browser.between("id=\"seed\">", "<")?.as_bytes())?;
        let step = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs() / 30;
        let (used, next) = (code(&seed, step), code(&seed, step + 1));
        browser.submit(&format!("{web}/login/invitation"), &[("password", PASSWORD), ("code", &used)]).await?;
        ensure!(browser.open(link).await.is_err(), "the invitation works twice");

        let (state, pin) = (self.world.dir().join("clients/guest").display().to_string(), self.world.pin.to_string());
        let login = ["client", "login", web, "--pin", &pin, "--browser", "--name", "guest", "--state", &state];
        let mut child = cli.command(login).stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?;
        let mut lines = BufReader::new(child.stderr.take().context("piped")?).lines();
        let url = loop {
            let line = lines.next_line().await?.context("the client printed no URL")?;
            if line.trim().starts_with("https://") {
                break line.trim().replace("/login?", "/login/local?");
            }
        };
        browser.open(&url).await?;
        let (form, fields) =
            (format!("{web}/login/local"), |code| [("user", USER), ("password", PASSWORD), ("code", code)]);
        ensure!(browser.submit(&form, &fields(&used)).await.is_err(), "a one-time password works twice");
        browser.submit(&form, &fields(&next)).await?;
        ensure!(child.wait().await?.success(), "the client failed");

        let port = apps::CRM.1.to_string();
        let nc = ["client", "nc", apps::CRM.0, &port, "--state", &state];
        let says = async |text: &str| {
            let ran = cli.run(nc, b"GET / HTTP/1.1\r\nhost: crm.internal\r\n\r\n").await?;
            let said = format!("{}{}", ran.err, ran.text());
            ensure!(said.contains(text), "{said}");
            Ok(())
        };
        until("an application", CLIENT_LIMIT, async || says("200 OK").await).await?;
        cli.ok(&["user", "reset", USER]).await?;
        until("the user to be signed out", CLIENT_LIMIT, async || says("sign in again").await).await?;
        Ok("the link and each code work once; a reset signs the user out".to_owned())
    }
}

/// What an authenticator app shows (RFC 6238).
fn code(seed: &[u8], step: u64) -> String {
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, seed), &step.to_be_bytes());
    let bytes = &tag.as_ref()[usize::from(tag.as_ref()[19] & 0xf)..];
    format!("{:06}", u32::from_be_bytes([bytes[0] & 0x7f, bytes[1], bytes[2], bytes[3]]) % 1_000_000)
}
