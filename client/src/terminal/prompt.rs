//! What commands need from their user: a secret, or a sign-in in a browser.

use std::io::BufRead as _;

use anyhow::Context as _;
use selvedge_link::login::Prompt;
use selvedge_proto::text_file;
use zeroize::Zeroizing;

use super::output;
use crate::os;

/// Limit on the length of a secret read from standard input.
const SECRET_BYTES_MAX: u64 = 4_096;

/// Returns a secret argument; `-` reads the first line of standard input.
pub fn secret(argument: &str) -> anyhow::Result<Zeroizing<String>> {
    let mut text = Zeroizing::new(argument.to_owned());
    if argument == "-" {
        text.clear();
        let stdin = text_file::stream(std::io::Read::take(std::io::stdin().lock(), SECRET_BYTES_MAX));
        stdin.and_then(|mut stdin| stdin.read_line(&mut text)).context("cannot read the secret from standard input")?;
    }
    let text = Zeroizing::new(text.trim_start_matches('\u{feff}').trim().to_owned());
    anyhow::ensure!(!text.is_empty(), "the secret is empty");
    Ok(text)
}

/// Tells the user where to sign in, on standard error, and opens the browser if there is one.
pub fn sign_in(prompt: Prompt<'_>) {
    use std::io::Write as _;
    let text = match prompt {
        Prompt::Wait => "note: the broker is overloaded or rate limiting requests; retrying".to_owned(),
        Prompt::Open { url, port } => {
            open(url);
            let elsewhere = match has_browser() {
                true => String::new(),
                false => format!(
                    "\nFor a browser on another machine, first run this there: ssh -L {port}:127.0.0.1:{port} THIS_MACHINE\n"
                ),
            };
            format!("Sign in with a browser on this machine:\n\n  {url}\n{elsewhere}")
        }
        Prompt::Enter { url, code } => {
            format!("Open this page in any browser, and enter the code:\n\n  {url}\n  {code}\n")
        }
    };
    // If standard error is closed, the browser may still open.
    let _ = writeln!(std::io::stderr(), "{}", output::clean_lines(&text));
}

/// Returns true if this session can show a browser.
pub fn has_browser() -> bool {
    let is_set = |name: &str| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    is_set("BROWSER") || (!is_set("SSH_CONNECTION") && os::has_display())
}

/// Opens a URL in the user's browser, if there is one.
pub(crate) fn open(url: &str) {
    if !has_browser() {
        return;
    }
    // The URL is printed in any case.
    let _ = match std::env::var("BROWSER").ok().filter(|browser| !browser.is_empty()) {
        Some(browser) => os::start_quietly(&browser, url),
        // The system would also open a file or start a program, and the URL comes from a server.
        None if url.starts_with("https://") || url.starts_with("http://127.0.0.1:") => os::open_url(url),
        None => Ok(()),
    };
}
