//! Collects what this machine knows about its own security.

use std::collections::BTreeMap;
use std::os::windows::io::{AsHandle as _, FromRawHandle as _, OwnedHandle};
use std::time::Duration;
use std::{io, ptr};

use selvedge_proto::clock::since_boot;
use selvedge_proto::os::windows::check;
use selvedge_proto::os::windows::security::Sid;
use tokio::process::Command;
use tokio::sync::Mutex;
use windows_sys::Win32::Foundation::ERROR_NO_TOKEN;
use windows_sys::Win32::System::RemoteDesktop::{
    WTSActive, WTSDisconnected, WTSEnumerateSessionsW, WTSFreeMemory, WTSQueryUserToken,
};
use windows_sys::Win32::System::Threading::CREATE_NO_WINDOW;

use super::registry::Key;
use crate::os::desktop::run::answer;
use crate::os::pure::windows_posture::{self, Registry, SCRIPT};

/// How often PowerShell is asked: it takes about a second of processor time.
const SCRIPT_INTERVAL: Duration = Duration::from_secs(60);

const VERSION: Key = Key::machine(r"SOFTWARE\Microsoft\Windows NT\CurrentVersion");
const SECURITY_POLICY: Key = Key::machine(r"SOFTWARE\Microsoft\Windows\CurrentVersion\Policies\System");
/// The policy overrides the user's own setting.
const DESKTOP: [Key; 2] =
    [Key::user(r"Software\Policies\Microsoft\Windows\Control Panel\Desktop"), Key::user(r"Control Panel\Desktop")];

pub(crate) async fn facts() -> BTreeMap<String, String> {
    let users = users().inspect_err(|error| tracing::debug!(%error, "cannot list the logged-on users"));
    let registry = Registry {
        version: ["CurrentMajorVersionNumber", "CurrentMinorVersionNumber", "CurrentBuildNumber", "UBR"]
            .map(|name| VERSION.numeric(None, name)),
        inactivity_limit_s: SECURITY_POLICY.numeric(None, "InactivityTimeoutSecs"),
        screen_savers: users.iter().flatten().map(screen_saver).collect(),
    };
    windows_posture::facts(&registry, &script_output().await)
}

/// Whose screens count: those of all logged-on users for the service, which has no screen of its own.
fn users() -> io::Result<Vec<Sid>> {
    let own = Sid::own()?;
    if !own.is_system() {
        return Ok(vec![own]);
    }
    let mut list = ptr::null_mut();
    let mut count = 0;
    // SAFETY: on success, `list` has `count` entries and is ours to free. The names in the copies are never read.
    let sessions: Vec<_> = unsafe {
        check(WTSEnumerateSessionsW(ptr::null_mut(), 0, 1, &raw mut list, &raw mut count))?;
        let sessions = (0..count as usize).map(|at| *list.add(at)).collect();
        WTSFreeMemory(list.cast());
        sessions
    };
    let mut users = Vec::new();
    // Session 0 has the services. Listeners and the logon screen are in other states.
    for session in sessions.iter().filter(|it| it.SessionId != 0 && [WTSActive, WTSDisconnected].contains(&it.State)) {
        match user_of(session.SessionId) {
            Ok(user) => users.push(user),
            Err(error) if error.raw_os_error() == Some(ERROR_NO_TOKEN.cast_signed()) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(users)
}

fn user_of(session: u32) -> io::Result<Sid> {
    let mut token = ptr::null_mut();
    // SAFETY: the token is owned only once it is open.
    let token = unsafe {
        check(WTSQueryUserToken(session, &raw mut token))?;
        OwnedHandle::from_raw_handle(token)
    };
    Sid::of_token(token.as_handle())
}

fn screen_saver(user: &Sid) -> [Option<u32>; 3] {
    ["ScreenSaveActive", "ScreenSaverIsSecure", "ScreenSaveTimeOut"]
        .map(|name| DESKTOP.iter().find_map(|key| key.numeric(Some(user), name)))
}

async fn script_output() -> String {
    static LAST: Mutex<Option<(Duration, String)>> = Mutex::const_new(None);
    let mut last = LAST.lock().await;
    if let Some((_, output)) = last.as_ref().filter(|(at, _)| since_boot() < *at + SCRIPT_INTERVAL) {
        return output.clone();
    }
    let mut shell = Command::new(super::tool(r"WindowsPowerShell\v1.0\powershell.exe"));
    shell.args(["-NoProfile", "-NonInteractive", "-Command", SCRIPT]).creation_flags(CREATE_NO_WINDOW);
    let output = answer(&mut shell).await;
    // Without an answer, the next check asks again.
    *last = (!output.is_empty()).then(|| (since_boot(), output.clone()));
    output
}
