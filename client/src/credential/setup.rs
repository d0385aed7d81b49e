//! Makes `ssh` and `kubectl` fetch their credentials from this program.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, bail, ensure};

use super::{Kind, Target};

const BEGIN: &str = "# Begin of Selvedge's settings. Keep them last, where they see `HostName` and `User`.\n";
const END: &str = "# End of Selvedge's settings.\n";

/// The block for `~/.ssh/config`. `program` is this program with the arguments that precede `ssh`.
pub(crate) fn ssh_block(program: &[String], options: &[String]) -> anyhow::Result<String> {
    let dir = Kind::Ssh.dir()?.display().to_string();
    // `ssh` runs the command with a shell, after replacing `%`.
    if let Some(odd) = program.iter().chain(options).chain([&dir]).find(|it| it.contains(['\'', '"', '\n', '$'])) {
        bail!("`{odd}` cannot be written into the configuration of ssh, because it has a quote, `$` or a line break");
    }
    ensure!(
        crate::os::HAS_POSIX_SHELL,
        "`setup ssh` does not support this system, whose shell cannot quote every host name"
    );
    let quoted = |words: &[String]| String::from_iter(words.iter().map(|it| format!("'{}' ", it.replace('%', "%%"))));
    let (program, options, dir) = (quoted(program), quoted(options), dir.replace('%', "%%"));
    // The patterns keep a name from a hostile repository from ending the quotes.
    Ok(format!(
        "{BEGIN}Match host \"*,!*'*\" user \"*,!*'*\" exec \"{program}{options}ssh -- '%r@%h:%p'\"\n  \
         IdentityFile \"{dir}/%r@%h_%p\"\n  IdentitiesOnly yes\n{END}"
    ))
}

/// Puts the block at the end of a file, in place of an earlier one. An empty block only removes that.
pub(crate) fn write_ssh_config(path: &Path, block: &str) -> anyhow::Result<()> {
    let old = match fs::read_to_string(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            path.parent().filter(|dir| !dir.exists()).map(selvedge_link::state::prepare_dir).transpose()?;
            selvedge_proto::private_file::create(path, b"").map(|()| String::new())
        }
        read => read,
    };
    let old = old.with_context(|| format!("cannot read `{}`", path.display()))?;
    ensure!(
        !old.starts_with('\u{feff}'),
        "`{}` begins with a byte order mark, which ssh cannot read: remove it",
        path.display()
    );
    let new = with_block(&old, block)?;
    // It may be a link into a repository of dotfiles.
    fs::canonicalize(path)
        .and_then(|real| selvedge_proto::private_file::replace(&real, new.as_bytes()))
        .with_context(|| format!("cannot write `{}`", path.display()))
}

/// Adds a cluster, a user and a context with the same name, and selects that context.
pub(crate) fn write_kubeconfig(
    name: &str,
    target: &Target,
    ca: Option<&Path>,
    program: &[String],
    options: &[String],
) -> anyhow::Result<()> {
    let Target { host, port, .. } = target;
    let address = if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
    let mut cluster = vec![format!("--server=https://{address}")];
    if let Some(ca) = ca {
        cluster.extend([format!("--certificate-authority={}", ca.display()), "--embed-certs".to_owned()]);
    }
    let (command, arguments) = program.split_first().context("no program")?;
    let mut user =
        vec![format!("--exec-command={command}"), "--exec-api-version=client.authentication.k8s.io/v1beta1".to_owned()];
    let arguments = arguments.iter().chain(options).map(String::as_str).chain(["kubernetes", &address]);
    user.extend(arguments.map(|argument| format!("--exec-arg={argument}")));
    let context = vec![format!("--cluster={name}"), format!("--user={name}")];
    for (verb, options) in
        [("set-cluster", cluster), ("set-credentials", user), ("set-context", context), ("use-context", Vec::new())]
    {
        let done = Command::new("kubectl").args(["config", verb]).args(options).args(["--", name]).output();
        let done = done.context("cannot run `kubectl`: is it installed?")?;
        ensure!(
            done.status.success(),
            "`kubectl config {verb}` failed: {}",
            String::from_utf8_lossy(&done.stderr).trim()
        );
    }
    Ok(())
}

fn with_block(config: &str, block: &str) -> anyhow::Result<String> {
    let mut kept = String::new();
    let mut is_inside = false;
    for line in config.split_inclusive('\n') {
        is_inside |= line.trim_end() == BEGIN.trim_end();
        if !is_inside {
            kept.push_str(line);
        }
        is_inside &= line.trim_end() != END.trim_end();
    }
    ensure!(!is_inside, "the line `{}` is missing: remove Selvedge's settings by hand", END.trim_end());
    let line_break = if kept.is_empty() || kept.ends_with('\n') { "" } else { "\n" };
    Ok(format!("{kept}{line_break}{block}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_block_replaces_an_earlier_one_and_nothing_else() {
        let block = format!("{BEGIN}new\n{END}");
        let old = format!("Host a\r\n{}Host b", format_args!("{BEGIN}old\n{END}").to_string().replace('\n', "\r\n"));
        assert_eq!(with_block(&old, &block).unwrap(), format!("Host a\r\nHost b\n{block}"));
        assert_eq!(with_block(&block, "").unwrap(), "");
        assert!(with_block(&format!("{BEGIN}Host b\n"), &block).is_err());
    }
}
