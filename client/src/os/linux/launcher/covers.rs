//! Files that look different in the command's mount namespace, so that every question about a name reaches our name server.

use std::fs::{self, Permissions};
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};

use anyhow::Context as _;
use rustix::fs::{Mode, OFlags};
use selvedge_link::os::resolv_conf::PATH as RESOLV_CONF;

use super::syscalls;

const NSSWITCH_CONF: &str = "/etc/nsswitch.conf";
/// The C library asks this cache first, which resolves names outside the namespace.
const NSCD_SOCKET: &str = "/var/run/nscd/socket";
/// Holds a file system in memory while a cover is made. It exists, because the TUN device is there.
const WORKSHOP: &str = "/dev/net";

pub(super) struct Covers(Vec<Cover>);

struct Cover {
    path: &'static str,
    text: String,
    /// Device and inode of the file that was mounted.
    mounted: Option<(u64, u64)>,
}

impl Covers {
    /// Covers the files. Call only in a new mount namespace.
    pub(super) fn new(name_server: Ipv4Addr) -> anyhow::Result<Self> {
        syscalls::keep_mounts_inside().context("cannot change mounts in the namespace")?;
        let read = |path| String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned();
        fs::symlink_metadata(RESOLV_CONF).with_context(|| format!("cannot replace `{RESOLV_CONF}`"))?;
        let texts = [
            (RESOLV_CONF, Some(with_name_server(&read(RESOLV_CONF), name_server))),
            (NSSWITCH_CONF, without_resolved(&read(NSSWITCH_CONF))),
            (NSCD_SOCKET, Some(String::new())),
        ];
        let covers = texts.into_iter().filter_map(|(path, text)| Some(Cover { path, text: text?, mounted: None }));
        let mut covers = Self(covers.collect());
        covers.apply()?;
        Ok(covers)
    }

    /// Covers what is not covered. When the machine replaces a file, the kernel removes the mounts on it.
    pub(super) fn apply(&mut self) -> anyhow::Result<()> {
        for cover in &mut self.0 {
            if identity(cover.path).is_ok_and(|found| Some(found) != cover.mounted) {
                let mounted = cover.mount().with_context(|| format!("cannot replace `{}`", cover.path))?;
                cover.mounted = Some(mounted);
            }
        }
        Ok(())
    }
}

impl Cover {
    fn mount(&self) -> io::Result<(u64, u64)> {
        // A symbolic link is covered itself: its target may be missing, or be replaced often.
        let target = rustix::fs::open(self.path, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?;
        let file = format!("{WORKSHOP}/cover");
        syscalls::mount_memory(WORKSHOP)?;
        let mounted = fs::write(&file, &self.text).and_then(|()| {
            fs::set_permissions(&file, Permissions::from_mode(0o644))?;
            syscalls::bind(&file, &format!("/proc/self/fd/{}", target.as_raw_fd()))?;
            identity(&file)
        });
        syscalls::unmount(WORKSHOP).and(mounted)
    }
}

fn identity(path: &str) -> io::Result<(u64, u64)> {
    fs::symlink_metadata(path).map(|file| (file.dev(), file.ino()))
}

/// A `resolv.conf` with only this name server, and the same search domains and options.
fn with_name_server(original: &str, own: Ipv4Addr) -> String {
    let kept = original
        .lines()
        .filter(|line| ["search", "domain", "options", "sortlist"].iter().any(|word| line.starts_with(word)));
    kept.fold(format!("nameserver {own}\n"), |text, line| text + line + "\n")
}

/// An `nsswitch.conf` that uses DNS in place of systemd-resolved; none if it does so already.
fn without_resolved(original: &str) -> Option<String> {
    let hosts = original.lines().find(|line| line.trim_start().starts_with("hosts:"))?;
    let (before, sources) = hosts.split('#').next()?.split_once(':')?;
    let mut sources: Vec<&str> = sources.split_ascii_whitespace().collect();
    let at = sources.iter().position(|source| *source == "resolve")?;
    // systemd-resolved also reads `/etc/hosts`. Its action, usually `[!UNAVAIL=return]`, would hide the sources after it.
    let has_action = sources.get(at + 1).is_some_and(|next| next.starts_with('['));
    let end = if has_action { at + sources[at..].iter().position(|word| word.ends_with(']'))? } else { at };
    sources.splice(at..=end, ["files", "dns"]);
    Some(original.replacen(hosts, &format!("{before}: {}", sources.join(" ")), 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn search_domains_and_options_stay() {
        let text =
            with_name_server("# x\nnameserver 10.0.0.1\nsearch a b\noptions ndots:5", Ipv4Addr::new(100, 127, 0, 2));
        assert_eq!(text, "nameserver 100.127.0.2\nsearch a b\noptions ndots:5\n");
    }

    #[test]
    fn dns_takes_the_place_of_systemd_resolved() {
        let fedora = "passwd: files\nhosts:  myhostname resolve [!UNAVAIL=return] mdns # x\n";
        assert_eq!(without_resolved(fedora).unwrap(), "passwd: files\nhosts: myhostname files dns mdns\n");
        assert_eq!(without_resolved("hosts: files dns # resolve\n"), None);
    }
}
