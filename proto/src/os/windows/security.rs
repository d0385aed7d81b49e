//! Accounts and access lists.
//!
//! **Source** Microsoft's "Security Descriptor String Format" and "Well-known SIDs".

use std::ffi::c_void;
use std::os::windows::io::{AsHandle as _, AsRawHandle as _, BorrowedHandle, FromRawHandle as _, OwnedHandle};
use std::path::Path;
use std::{fmt, io, ptr};

use windows_sys::Win32::Foundation::{HANDLE, LocalFree};
use windows_sys::Win32::Security::Authorization::{
    ConvertSidToStringSidW, ConvertStringSecurityDescriptorToSecurityDescriptorW, GetSecurityInfo, SDDL_REVISION_1,
    SE_FILE_OBJECT,
};
use windows_sys::Win32::Security::{
    ACCESS_ALLOWED_ACE, ACE_HEADER, DACL_SECURITY_INFORMATION, GetAce, GetTokenInformation, OWNER_SECURITY_INFORMATION,
    PROTECTED_DACL_SECURITY_INFORMATION, PSID, RevertToSelf, SECURITY_ATTRIBUTES, SetFileSecurityW, TOKEN_QUERY,
    TOKEN_USER, TokenElevation, TokenUser,
};
use windows_sys::Win32::System::Pipes::ImpersonateNamedPipeClient;
use windows_sys::Win32::System::SystemServices::{ACCESS_ALLOWED_ACE_TYPE, ACCESS_ALLOWED_CALLBACK_ACE_TYPE};
use windows_sys::Win32::System::Threading::{
    GetCurrentProcess, GetCurrentThread, OpenProcess, OpenProcessToken, OpenThreadToken,
    PROCESS_QUERY_LIMITED_INFORMATION,
};

use super::{check, check_code, wide};

const EVERYONE: &str = "S-1-1-0";
const SYSTEM: &str = "S-1-5-18";
const ADMINISTRATORS: &str = "S-1-5-32-544";
/// `CREATOR OWNER` and `OWNER RIGHTS`, which stand for the owner.
const OWNER: [&str; 2] = ["S-1-3-0", "S-1-3-4"];

/// The rights to read and write a pipe, without that to create another instance of it.
pub const PIPE_CALLER: u32 = 0x12_019b;

/// The ID of a user or group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sid(String);

impl Sid {
    /// The user that this process runs as.
    pub fn own() -> io::Result<Self> {
        // SAFETY: the handle of the current process is always valid.
        unsafe { Self::of_handle(GetCurrentProcess()) }
    }

    /// The group of this machine's administrators.
    pub fn administrators() -> Self {
        Self(ADMINISTRATORS.to_owned())
    }

    /// The user that a process runs as.
    pub fn of_process(process: BorrowedHandle<'_>) -> io::Result<Self> {
        // SAFETY: the handle is open.
        unsafe { Self::of_handle(process.as_raw_handle()) }
    }

    /// The user of an access token.
    pub fn of_token(token: BorrowedHandle<'_>) -> io::Result<Self> {
        // Aligned for pointers, with room for the longest SID (68 bytes) after the structure.
        let mut buffer = [0_usize; 32];
        let bytes = size_of_val(&buffer) as u32;
        let mut written = 0;
        // SAFETY: the buffer has `bytes`, and is read only once it is filled.
        unsafe {
            let into = buffer.as_mut_ptr().cast();
            check(GetTokenInformation(token.as_raw_handle(), TokenUser, into, bytes, &raw mut written))?;
            Self::read((*into.cast::<TOKEN_USER>()).User.Sid)
        }
    }

    /// Returns true for `LocalSystem`, the account of our services.
    pub fn is_system(&self) -> bool {
        self.0 == SYSTEM
    }

    /// Returns true if access by this account exposes nothing: it can read every file anyway, or stands for the owner.
    pub(super) fn is_trusted(&self) -> bool {
        [SYSTEM, ADMINISTRATORS].contains(&&*self.0) || OWNER.contains(&&*self.0)
    }

    /// # Safety
    ///
    /// `process` is an open handle of a process.
    unsafe fn of_handle(process: HANDLE) -> io::Result<Self> {
        let mut token = ptr::null_mut();
        // SAFETY: the token is owned only once it is open.
        unsafe {
            check(OpenProcessToken(process, TOKEN_QUERY, &raw mut token))?;
            Self::of_token(OwnedHandle::from_raw_handle(token).as_handle())
        }
    }

    /// # Safety
    ///
    /// `sid` points to a SID, or is null.
    unsafe fn read(sid: PSID) -> io::Result<Self> {
        let mut text = ptr::null_mut();
        // SAFETY: on success, `text` ends with a zero and is ours to free.
        unsafe {
            check(ConvertSidToStringSidW(sid, &raw mut text))?;
            let _allocation = Allocation(text.cast());
            let length = (0..usize::MAX).take_while(|at| *text.add(*at) != 0).count();
            Ok(Self(String::from_utf16_lossy(std::slice::from_raw_parts(text, length))))
        }
    }
}

impl fmt::Display for Sid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The owner and the access list to give to a file or pipe.
pub struct Descriptor(Allocation);

impl Descriptor {
    /// Only `owner` and the system have access, or the system and administrators; nothing is inherited from the directory above.
    pub fn private(owner: &Sid) -> io::Result<Self> {
        let other = if owner.0 == SYSTEM { ADMINISTRATORS } else { SYSTEM };
        Self::parse(&format!("O:{owner}D:P(A;OICI;FA;;;{owner})(A;OICI;FA;;;{other})"))
    }

    /// For a pipe to which every user can connect.
    pub fn public_pipe() -> io::Result<Self> {
        Self::parse(&format!("D:P(A;;FA;;;SY)(A;;FA;;;BA)(A;;{PIPE_CALLER:#x};;;AU)"))
    }

    fn parse(text: &str) -> io::Result<Self> {
        let text = wide(text)?;
        let mut made = ptr::null_mut();
        // SAFETY: the text ends with a zero, and the size is optional.
        check(unsafe {
            ConvertStringSecurityDescriptorToSecurityDescriptorW(
                text.as_ptr(),
                SDDL_REVISION_1,
                &raw mut made,
                ptr::null_mut(),
            )
        })?;
        Ok(Self(Allocation(made)))
    }

    /// Replaces the owner and the access list of a file or directory.
    pub fn apply(&self, path: &Path) -> io::Result<()> {
        let parts = OWNER_SECURITY_INFORMATION | DACL_SECURITY_INFORMATION | PROTECTED_DACL_SECURITY_INFORMATION;
        let name = wide(path)?;
        // SAFETY: the name ends with a zero, and the descriptor is valid.
        check(unsafe { SetFileSecurityW(name.as_ptr(), parts, self.0.0) })
    }

    /// The form that calls take. It points into `self`.
    pub fn attributes(&self) -> SECURITY_ATTRIBUTES {
        let length = size_of::<SECURITY_ATTRIBUTES>() as u32;
        SECURITY_ATTRIBUTES { nLength: length, lpSecurityDescriptor: self.0.0, bInheritHandle: 0 }
    }
}

/// Who can use a file or pipe.
pub struct Access {
    /// Its owner, who can always change the access list.
    pub owner: Sid,
    /// Accounts that the access list allows anything.
    pub allowed: Vec<Sid>,
}

/// Reads the owner and the access list of an open file or pipe.
pub fn access(handle: BorrowedHandle<'_>) -> io::Result<Access> {
    let (mut owner, mut list, mut descriptor) = (ptr::null_mut(), ptr::null_mut(), ptr::null_mut());
    // SAFETY: `owner`, `list` and its entries point into `descriptor`, which is freed last. Entries of both types that are
    // read have their SID at `SidStart`.
    unsafe {
        check_code(GetSecurityInfo(
            handle.as_raw_handle(),
            SE_FILE_OBJECT,
            OWNER_SECURITY_INFORMATION | DACL_SECURITY_INFORMATION,
            &raw mut owner,
            ptr::null_mut(),
            &raw mut list,
            ptr::null_mut(),
            &raw mut descriptor,
        ))?;
        let _allocation = Allocation(descriptor);
        let owner = Sid::read(owner)?;
        // Without a list, as on FAT, everybody has access.
        if list.is_null() {
            return Ok(Access { owner, allowed: vec![Sid(EVERYONE.to_owned())] });
        }
        let mut allowed = Vec::new();
        for index in 0..(*list).AceCount {
            let mut entry = ptr::null_mut();
            check(GetAce(list, index.into(), &raw mut entry))?;
            let kind = u32::from((*entry.cast::<ACE_HEADER>()).AceType);
            if [ACCESS_ALLOWED_ACE_TYPE, ACCESS_ALLOWED_CALLBACK_ACE_TYPE].contains(&kind) {
                allowed.push(Sid::read((&raw mut (*entry.cast::<ACCESS_ALLOWED_ACE>()).SidStart).cast())?);
            }
        }
        Ok(Access { owner, allowed })
    }
}

/// The access token with which the caller opened a pipe. Unlike a process ID, it cannot pass to another user.
///
/// **Errors**: if the caller is anonymous, or asked for `SECURITY_CONTEXT_TRACKING` and nothing has been read yet.
pub fn caller_token(pipe: BorrowedHandle<'_>) -> io::Result<OwnedHandle> {
    // Only once, because any user can cause it.
    static WARNING: std::sync::Once = std::sync::Once::new();
    let log = |error: &io::Error| WARNING.call_once(|| tracing::warn!(%error, "cannot identify the caller of a pipe"));
    let mut token = ptr::null_mut();
    // SAFETY: the pipe is open, and the token is owned only once it is open.
    unsafe {
        check(ImpersonateNamedPipeClient(pipe.as_raw_handle())).inspect_err(log)?;
        let opened = check(OpenThreadToken(GetCurrentThread(), TOKEN_QUERY, 1, &raw mut token));
        if RevertToSelf() == 0 {
            // Other tasks on this thread would run as the caller.
            std::process::abort();
        }
        opened.inspect_err(log)?;
        Ok(OwnedHandle::from_raw_handle(token))
    }
}

/// Returns true if an access token has an administrator's rights.
pub fn is_elevated(token: BorrowedHandle<'_>) -> io::Result<bool> {
    let mut elevated = 0_u32;
    let mut written = 0;
    let into = (&raw mut elevated).cast();
    // SAFETY: the handle is open, and `TOKEN_ELEVATION` is one integer of four bytes.
    check(unsafe { GetTokenInformation(token.as_raw_handle(), TokenElevation, into, 4, &raw mut written) })?;
    Ok(elevated != 0)
}

/// Opens a process to ask about it.
pub fn open_process(id: u32) -> io::Result<OwnedHandle> {
    // SAFETY: the call has no preconditions.
    let process = unsafe { OpenProcess(PROCESS_QUERY_LIMITED_INFORMATION, 0, id) };
    if process.is_null() {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the handle is open, and nothing else owns it.
    Ok(unsafe { OwnedHandle::from_raw_handle(process) })
}

/// Memory that the system has allocated for us.
struct Allocation(*mut c_void);

impl Drop for Allocation {
    fn drop(&mut self) {
        // SAFETY: it comes from `LocalAlloc`, and is freed only here.
        unsafe { LocalFree(self.0) };
    }
}
