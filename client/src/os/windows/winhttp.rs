//! Asks Windows which proxy leads to a host.

use std::ptr;

use selvedge_proto::os::windows::{check, wide};
use windows_sys::Win32::Foundation::GlobalFree;
use windows_sys::Win32::Networking::WinHttp::{
    WINHTTP_ACCESS_TYPE_NO_PROXY, WINHTTP_AUTO_DETECT_TYPE_DHCP, WINHTTP_AUTO_DETECT_TYPE_DNS_A,
    WINHTTP_AUTOPROXY_AUTO_DETECT, WINHTTP_AUTOPROXY_CONFIG_URL, WINHTTP_AUTOPROXY_OPTIONS,
    WINHTTP_CURRENT_USER_IE_PROXY_CONFIG, WINHTTP_PROXY_INFO, WinHttpCloseHandle, WinHttpGetDefaultProxyConfiguration,
    WinHttpGetIEProxyConfigForCurrentUser, WinHttpGetProxyForUrl, WinHttpOpen,
};

use crate::os::pure::{outbound_proxy, proxy_plan};

/// The proxy for `host:port`: from this account's PAC file or proxy server, from `netsh winhttp`, or discovered. Blocks.
pub(crate) fn proxy_for(address: &str) -> Option<String> {
    let mut account = WINHTTP_CURRENT_USER_IE_PROXY_CONFIG::default();
    // SAFETY: the call allocates the strings, or leaves them null, as for an account without settings.
    let [script, servers, exceptions] = unsafe {
        WinHttpGetIEProxyConfigForCurrentUser(&raw mut account);
        [account.lpszAutoConfigUrl, account.lpszProxy, account.lpszProxyBypass].map(|text| take(text))
    };
    let has_script = !script.is_empty() && proxy_plan::own_proxy(&script).is_none();
    let scripted = if has_script { evaluate(Some(&script), address) } else { None };
    let list = scripted
        .or_else(|| (!servers.is_empty()).then_some(ProxyList { servers, exceptions }))
        .or_else(of_machine)
        .or_else(|| if account.fAutoDetect == 0 { None } else { evaluate(None, address) })?;
    outbound_proxy::of_windows(&list.servers, &list.exceptions, address)
}

struct ProxyList {
    /// Empty for a direct connection.
    servers: String,
    exceptions: String,
}

fn of_machine() -> Option<ProxyList> {
    let mut info = WINHTTP_PROXY_INFO::default();
    // SAFETY: on success, the call has allocated the strings or left them null.
    let list = unsafe {
        check(WinHttpGetDefaultProxyConfiguration(&raw mut info)).ok()?;
        ProxyList { servers: take(info.lpszProxy), exceptions: take(info.lpszProxyBypass) }
    };
    (!list.servers.is_empty()).then_some(list)
}

/// Runs the PAC file at a URL, or else the one that the network announces (WPAD). Its server gets no credentials.
fn evaluate(script: Option<&str>, address: &str) -> Option<ProxyList> {
    let url = wide(format!("https://{}/", address.strip_suffix(":443").unwrap_or(address))).ok()?;
    let script = script.map(wide).transpose().ok()?;
    let mut options = match &script {
        Some(script) => WINHTTP_AUTOPROXY_OPTIONS {
            dwFlags: WINHTTP_AUTOPROXY_CONFIG_URL,
            lpszAutoConfigUrl: script.as_ptr(),
            ..Default::default()
        },
        None => WINHTTP_AUTOPROXY_OPTIONS {
            dwFlags: WINHTTP_AUTOPROXY_AUTO_DETECT,
            dwAutoDetectFlags: WINHTTP_AUTO_DETECT_TYPE_DHCP | WINHTTP_AUTO_DETECT_TYPE_DNS_A,
            ..Default::default()
        },
    };
    let mut info = WINHTTP_PROXY_INFO::default();
    // SAFETY: both URLs end with a zero and outlive the call, which on success has allocated the strings or left them null.
    unsafe {
        let session = WinHttpOpen(ptr::null(), WINHTTP_ACCESS_TYPE_NO_PROXY, ptr::null(), ptr::null(), 0);
        if session.is_null() {
            return None;
        }
        let found = check(WinHttpGetProxyForUrl(session, url.as_ptr(), &raw mut options, &raw mut info));
        WinHttpCloseHandle(session);
        found.inspect_err(|error| tracing::debug!(%error, "cannot evaluate a PAC file")).ok()?;
        Some(ProxyList { servers: take(info.lpszProxy), exceptions: take(info.lpszProxyBypass) })
    }
}

/// Copies and frees a string. Null is empty.
///
/// # Safety
///
/// `text` is null, or comes from WinHTTP and is not used again.
unsafe fn take(text: *mut u16) -> String {
    if text.is_null() {
        return String::new();
    }
    // SAFETY: WinHTTP's strings end with a zero, and come from `GlobalAlloc`.
    unsafe {
        let length = (0..usize::MAX).take_while(|at| *text.add(*at) != 0).count();
        let copy = String::from_utf16_lossy(std::slice::from_raw_parts(text, length));
        GlobalFree(text.cast());
        copy
    }
}
