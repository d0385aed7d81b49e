//! `/etc/resolv.conf`: which name servers programs ask.
//!
//! The file is edited in place, so its owner, mode and label stay, and so do links and mounts. The edit loses nothing: it
//! comments out the other name servers and appends ours. So the file itself says how to undo it, even after other software
//! has added lines or put back a copy.
//!
//! **Invariant:** each write leaves a file that [`restore`] turns into the original.

use std::fs::{File, OpenOptions, Permissions};
use std::io::{self, Read as _};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6};
use std::os::unix::fs::{FileExt as _, PermissionsExt as _};
use std::path::Path;

use selvedge_proto::cause;

use crate::dns::{PORT, upstream};

/// Location of the file.
pub const PATH: &str = "/etc/resolv.conf";

const KEYWORD: &[u8; 10] = b"nameserver";
/// Replaces the keyword. It has the same length, so no other byte moves.
const DISABLED: &[u8; 10] = b"#selvedge#";
/// Begins what is appended; one line with our name server follows.
const NOTE: &[u8] = b"\n# Added by `selvedge client up`. If that was killed, run `selvedge client restore`.\n";
/// Stands for the original if there was no file.
const ABSENT: &[u8] = b"# `selvedge client up` created this file.\n";

/// The name servers that programs on this machine ask.
pub fn name_servers() -> Vec<SocketAddr> {
    servers(&read(Path::new(PATH)))
}

/// The file as it is; empty if it cannot be read.
pub fn read(path: &Path) -> Vec<u8> {
    std::fs::read(path).unwrap_or_default()
}

/// The name servers that programs would ask without our edit.
pub fn servers(text: &[u8]) -> Vec<SocketAddr> {
    let original = split(text).0;
    let listed = original.split(|byte| *byte == b'\n').filter_map(|line| line.strip_prefix(KEYWORD));
    let server = |rest: &[u8]| parse_server(str::from_utf8(rest).ok()?.split_whitespace().next()?);
    let servers: Vec<SocketAddr> = listed.filter_map(server).collect();
    // **Source** resolv.conf(5).
    if servers.is_empty() { vec![(Ipv4Addr::LOCALHOST, PORT).into()] } else { servers }
}

/// Parses an address with an optional port or interface: `192.0.2.1:5353`, `fe80::1%eth0`.
pub fn parse_server(text: &str) -> Option<SocketAddr> {
    let Some((address, interface)) = text.split_once('%') else { return upstream::parse(text) };
    let index = interface.parse().ok().or_else(|| super::interface_index(interface));
    match address.parse::<Ipv6Addr>() {
        Ok(address) => Some(SocketAddrV6::new(address, PORT, 0, index?).into()),
        Err(_) => upstream::parse(address),
    }
}

/// Returns true if the file names only `own`.
pub fn is_redirected(text: &[u8], own: Ipv4Addr) -> bool {
    edited(&split(text).0, own) == text
}

/// The name server that an edit has added, even if other software has added more since.
pub fn added_server(text: &[u8]) -> Option<Ipv4Addr> {
    str::from_utf8(split(text).1).ok()?.split_whitespace().next_back()?.parse().ok()
}

/// Returns true if [`restore`] would change the file.
pub fn is_edited(text: &[u8]) -> bool {
    split(text).0 != text
}

/// Makes programs ask only `own`.
pub fn redirect(path: &Path, own: Ipv4Addr) -> io::Result<()> {
    let written = match open(path) {
        Ok((file, text)) => {
            let new = edited(&split(&text).0, own);
            file.write_all_at(&new, 0).and_then(|()| file.set_len(new.len() as u64)).and_then(|()| file.sync_all())
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => File::create_new(path).and_then(|file| {
            file.write_all_at(&edited(ABSENT, own), 0)?;
            file.set_permissions(Permissions::from_mode(0o644))
        }),
        Err(error) => Err(error),
    };
    written.map_err(|error| {
        io::Error::new(error.kind(), format!("cannot change `{}`: {}", path.display(), cause::describe(&error)))
    })
}

/// Undoes the edit, if the file has it.
pub fn restore(path: &Path) -> io::Result<()> {
    if !is_edited(&read(path)) {
        return Ok(());
    }
    let written = open(path).and_then(|(file, text)| {
        let (original, appended) = split(&text);
        if original == ABSENT {
            return std::fs::remove_file(path);
        }
        // Until it is cut off, what was appended stays recognisable.
        file.write_all_at(&[original.as_slice(), appended].concat(), 0)?;
        file.set_len(original.len() as u64)?;
        file.sync_all()
    });
    written.map_err(|error| {
        io::Error::new(error.kind(), format!("cannot restore `{}`: {}", path.display(), cause::describe(&error)))
    })
}

/// Reads through the handle that will write, in case other software replaces the file in between.
fn open(path: &Path) -> io::Result<(File, Vec<u8>)> {
    let (mut file, mut text) = (OpenOptions::new().read(true).write(true).open(path)?, Vec::new());
    file.read_to_end(&mut text)?;
    Ok((file, text))
}

fn edited(original: &[u8], own: Ipv4Addr) -> Vec<u8> {
    [&replaced(original, KEYWORD, DISABLED), NOTE, format!("nameserver {own}\n").as_bytes()].concat()
}

/// The original, and what was appended to it.
fn split(text: &[u8]) -> (Vec<u8>, &[u8]) {
    let (begin, end) = match text.windows(NOTE.len()).position(|window| window == NOTE) {
        Some(begin) => {
            let next = text[begin + NOTE.len()..].split_inclusive(|byte| *byte == b'\n').next().unwrap_or_default();
            (begin, begin + NOTE.len() + if next.starts_with(KEYWORD) { next.len() } else { 0 })
        }
        None => (text.len(), text.len()),
    };
    // Lines that others have appended since must not join a last line that has no end.
    let is_open = end < text.len() && text[..begin].last().is_some_and(|last| *last != b'\n');
    let rest = [&text[..begin], if is_open { b"\n" } else { b"" }, &text[end..]].concat();
    (replaced(&rest, DISABLED, KEYWORD), &text[begin..end])
}

/// Replaces a word at the beginning of lines.
fn replaced(text: &[u8], old: &[u8; 10], new: &[u8; 10]) -> Vec<u8> {
    let mut text = text.to_vec();
    for line in text.split_mut(|byte| *byte == b'\n').filter(|line| line.starts_with(old)) {
        line[..new.len()].copy_from_slice(new);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: Ipv4Addr = Ipv4Addr::new(100, 127, 0, 2);

    #[test]
    fn any_file_comes_back_byte_for_byte() {
        let dir = tempfile::tempdir().unwrap();
        let (path, target) = (dir.path().join("resolv.conf"), dir.path().join("target"));
        std::os::unix::fs::symlink(&target, &path).unwrap();
        let files: [&[u8]; 4] = [
            b"search a\nnameserver 192.0.2.1\n",
            b"nameserver\t192.0.2.1 # b",
            b"# \xff\r\nnameserver 192.0.2.1\r\n",
            b"",
        ];
        for original in files {
            std::fs::write(&target, original).unwrap();
            redirect(&path, Ipv4Addr::new(10, 200, 0, 2)).unwrap();
            redirect(&path, OWN).unwrap();
            let text = read(&path);
            let active: Vec<_> = text.split(|byte| *byte == b'\n').filter(|line| line.starts_with(KEYWORD)).collect();
            assert_eq!(active, [b"nameserver 100.127.0.2"]);
            assert!(is_redirected(&text, OWN) && !is_redirected(original, OWN));
            assert_eq!((added_server(&text), added_server(original)), (Some(OWN), None));
            let before = if original.is_empty() { "127.0.0.1:53" } else { "192.0.2.1:53" };
            assert_eq!(servers(&text), [before.parse().unwrap()]);
            restore(&path).unwrap();
            assert_eq!((read(&path), std::fs::read_link(&path).unwrap()), (original.to_vec(), target.clone()));
        }
    }

    #[test]
    fn a_restoration_that_was_interrupted_is_completed() {
        let original = b"nameserver 192.0.2.1";
        let text = edited(original, OWN);
        let interrupted = [original.as_slice(), split(&text).1].concat();
        assert_eq!(split(&interrupted).0, original);
    }

    #[test]
    fn what_others_have_written_since_stays() {
        let text = [b"nameserver 192.0.2.9\n", edited(b"nameserver 192.0.2.1", OWN).as_slice(), b"search b\n"].concat();
        assert!(!is_redirected(&text, OWN));
        assert_eq!(split(&text).0, b"nameserver 192.0.2.9\nnameserver 192.0.2.1\nsearch b\n");
    }

    #[test]
    fn a_file_that_did_not_exist_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("resolv.conf");
        redirect(&path, OWN).unwrap();
        assert!(is_redirected(&read(&path), OWN));
        restore(&path).unwrap();
        assert!(!path.exists());
    }

    #[test]
    fn a_link_local_name_server_keeps_its_interface() {
        assert_eq!(servers(b"nameserver fe80::1%lo\n"), ["[fe80::1%1]:53".parse().unwrap()]);
    }
}
