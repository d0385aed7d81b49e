//! Linux: whether the screens of the desktops on this machine lock themselves.
//!
//! A service has no desktop of its own, so desktops are found by their processes.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::io::Read as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use tokio::process::Command;

use super::posture::{answer, variable};

/// Lower user IDs belong to the system, such as that of the login screen.
const FIRST_USER: u32 = 1_000;
/// Most that is read of a file that a user controls.
const FILE_BYTES_MAX: u64 = 1 << 20;
/// Most desktops that are asked.
const DESKTOPS_MAX: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Desktop {
    Gnome,
    Cinnamon,
    Kde,
}

/// Returns true if every desktop locks its screen, and false if one does not. `root` has the machine's files.
pub(super) async fn screen_lock(root: &Path) -> Option<bool> {
    let root = root.to_owned();
    let desktops = tokio::task::spawn_blocking(move || running(&root)).await.ok()?;
    let desktops = if desktops.is_empty() { own().into_iter().collect() } else { desktops };
    let mut all = (1..=DESKTOPS_MAX).contains(&desktops.len()).then_some(true);
    for (desktop, settings) in desktops.into_iter().take(DESKTOPS_MAX) {
        match locks(desktop, &settings).await {
            Some(true) => {}
            Some(false) => return Some(false),
            None => all = None,
        }
    }
    all
}

/// The desktops of users, each with the directory of its user's settings.
fn running(root: &Path) -> BTreeSet<(Desktop, PathBuf)> {
    let desktop = |process: PathBuf| {
        let desktop = match std::fs::read_to_string(process.join("comm")).ok()?.trim_end() {
            "gnome-shell" => Desktop::Gnome,
            "cinnamon" => Desktop::Cinnamon,
            "plasmashell" => Desktop::Kde,
            _ => return None,
        };
        let status = std::fs::read_to_string(process.join("status")).ok()?;
        let user = status
            .lines()
            .find_map(|line| line.strip_prefix("Uid:")?.split_whitespace().next()?.parse::<u32>().ok())?;
        let environment = read(&process.join("environ")).filter(|_| user >= FIRST_USER)?;
        let value = |name: &str| {
            let mut pairs = environment.split(|byte| *byte == 0);
            pairs.find_map(|pair| {
                Some(PathBuf::from(OsStr::from_bytes(pair.strip_prefix(name.as_bytes())?.strip_prefix(b"=")?)))
            })
        };
        // A login screen may have a user ID in the range of people.
        if value("XDG_SESSION_CLASS").is_some_and(|class| class == Path::new("greeter")) {
            return None;
        }
        Some((desktop, root.join(settings_in(value)?.strip_prefix("/").ok()?)))
    };
    std::fs::read_dir(root.join("proc"))
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|entry| desktop(entry.path()))
        .collect()
}

/// The desktop that this process was started in.
fn own() -> Option<(Desktop, PathBuf)> {
    let named = |name: &str| match name.to_ascii_lowercase().as_str() {
        "gnome" | "unity" => Some(Desktop::Gnome),
        "x-cinnamon" => Some(Desktop::Cinnamon),
        "kde" => Some(Desktop::Kde),
        _ => None,
    };
    let desktop = std::env::var("XDG_CURRENT_DESKTOP").ok()?.split(':').find_map(named)?;
    Some((desktop, settings_in(|name| std::env::var_os(name).map(PathBuf::from))?))
}

fn settings_in(environment: impl Fn(&str) -> Option<PathBuf>) -> Option<PathBuf> {
    environment("XDG_CONFIG_HOME")
        .filter(|path| path.is_absolute())
        .or_else(|| Some(environment("HOME")?.join(".config")))
}

async fn locks(desktop: Desktop, settings: &Path) -> Option<bool> {
    let schema = match desktop {
        Desktop::Gnome => "org.gnome.desktop",
        Desktop::Cinnamon => "org.cinnamon.desktop",
        Desktop::Kde => {
            let text =
                String::from_utf8_lossy(&read(&settings.join("kscreenlockerrc")).unwrap_or_default()).into_owned();
            let is = |name: &str, value: &str| variable(&text, name).is_some_and(|own| own == value);
            return Some(!is("Autolock", "false") && !is("Timeout", "0"));
        }
    };
    // It reads the user's database by itself, without their session.
    let get = async |part: &str, key: &str| {
        answer(Command::new("gsettings").env("XDG_CONFIG_HOME", settings).args([
            "get",
            &format!("{schema}.{part}"),
            key,
        ]))
        .await
    };
    let (locks, delay) = (get("screensaver", "lock-enabled").await?, get("session", "idle-delay").await?);
    Some(locks.trim() == "true" && delay.trim() != "uint32 0")
}

/// Reads a file that a user controls: it may be endless, or a pipe.
fn read(path: &Path) -> Option<Vec<u8>> {
    let flags = rustix::fs::OFlags::NONBLOCK.bits().cast_signed();
    let file = std::fs::File::options().read(true).custom_flags(flags).open(path).ok()?;
    let mut bytes = Vec::new();
    file.take(FILE_BYTES_MAX).read_to_end(&mut bytes).ok()?;
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_service_finds_the_desktops_of_users_and_one_without_a_lock_is_enough() {
        let root = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| {
            let path = root.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        };
        let desktop = |pid: u32, user: u32, home: &str, settings: &str| {
            write(&format!("proc/{pid}/comm"), "plasmashell\n");
            write(&format!("proc/{pid}/status"), &format!("Name:\tplasmashell\nUid:\t{user}\t{user}\n"));
            write(&format!("proc/{pid}/environ"), &format!("LANG=C\0HOME=/{home}\0"));
            write(&format!("{home}/.config/kscreenlockerrc"), settings);
        };
        desktop(7, 110, "var/lib/sddm", "[Daemon]\nAutolock=false\n");
        desktop(8, 1_000, "home/ann", "[Daemon]\nTimeout=10\n");
        assert_eq!(screen_lock(root.path()).await, Some(true));
        desktop(9, 1_001, "home/bob", "[Daemon]\nAutolock=false\n");
        assert_eq!(screen_lock(root.path()).await, Some(false));
    }
}
