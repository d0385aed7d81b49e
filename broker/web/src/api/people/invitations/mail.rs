//! Sends invitations by mail.

use selvedge_api::invitations::Invitee;
use selvedge_api::review::time;
use selvedge_broker_context::bearer::sha256;
use selvedge_broker_jobs::notify::{self, Address, Link, Message};
use selvedge_domain::State;
use selvedge_domain::rows::{Account, MailStatus, User};
use selvedge_domain::state::IndexKey;

use crate::Context;

/// Where the invitation of a user who is joining `groups` would be mailed: never to an address from SCIM.
pub(crate) fn recipient(state: &State, user: &User, groups: &[String]) -> Option<String> {
    let mut joined = groups.iter().flat_map(|name| state.editable_group_ids(name));
    let is_mailed = notify::has_mail(state)
        && state.may_mail_invitation(user)
        && !joined.any(|group| state.is_privileged_group(group));
    (is_mailed && user.user_name.parse::<Address>().is_ok()).then(|| user.user_name.clone())
}

/// Why a user gets a link.
#[derive(Clone, Copy)]
pub(crate) enum Occasion {
    Invitation,
    Reset,
}

/// Queues the links that `state` has marked for mail, and sets `mail_to` for exactly those. Each user has one of the
/// `secrets`. Returns a note if queueing fails.
pub(crate) fn send(
    context: &Context,
    state: &State,
    users: &mut [Invitee],
    secrets: &[String],
    expires_ms: u64,
    occasion: Occasion,
) -> Option<String> {
    for (user, secret) in users.iter_mut().zip(secrets) {
        let account = state.find::<Account>(IndexKey::secret(&sha256(secret)));
        user.mail_to = account.and_then(|it| (it.invitation?.mail() == MailStatus::Unsent).then_some(it.invited_as));
    }
    let (organisation, help) =
        state.organisation().map_or(("Selvedge".to_owned(), String::new()), |it| (it.name, it.help));
    let until = time(expires_ms).replace('T', " ");
    let (title, news, label) = match occasion {
        Occasion::Invitation => (
            format!("Your invitation to {organisation}"),
            format!("You have been invited to {organisation}."),
            "Accept the invitation",
        ),
        Occasion::Reset => (
            format!("Your account at {organisation} was reset"),
            format!(
                "An administrator has reset your account at {organisation}, so you need a new passkey or password."
            ),
            "Set up your account",
        ),
    };
    let mail = |(user, secret): (&Invitee, &String)| -> Option<(Address, Message)> {
        let address = user.mail_to.as_ref()?.parse().ok()?;
        let mut lines = vec![
            format!("{news} Your user name is {}.", user.user_name),
            format!("Open the link to choose a passkey or password. It works once, until {until:.16} UTC."),
            "Do not forward this message: anyone with the link can sign in as you.".to_owned(),
        ];
        lines.extend((!help.is_empty()).then(|| format!("For help: {help}")));
        let link = Some(Link { label, url: user.invitation.clone()? });
        let title = title.clone();
        Some((address, Message { title, lines, link, invitation: Some(sha256(secret)), ..Message::default() }))
    };
    let mails: Vec<_> = users.iter().zip(secrets).filter_map(mail).collect();
    if mails.is_empty() {
        return None;
    }
    let error = notify::mail(&context.jobs, mails).err()?;
    users.iter_mut().for_each(|user| user.mail_to = None);
    Some(format!("no mail was sent, so pass the links on yourself: {error}"))
}
