//! Sends invitations by mail.

use selvedge_api::invitations::Invitee;
use selvedge_api::review::time;
use selvedge_domain::State;
use selvedge_domain::rows::{AdminRole, User};

use crate::Context;
use crate::notify::{self, Address, Link, Message};

/// Where the invitation of a user who is joining `groups` is mailed. An administrator's never is: a directory can change
/// the address, and an `admin` or a former administrator's token the mail server, and none may gain a role that way.
pub(crate) fn recipient(state: &State, user: &User, groups: &[String]) -> Option<String> {
    let joined = groups.iter().flat_map(|name| state.editable_groups(name)).map(|group| group.role());
    let has_role = state.roles_of(user).chain(joined).any(|role| role != AdminRole::Unspecified);
    if has_role || !notify::has_mail(state) {
        return None;
    }
    notify::address_of(user).map(|address| address.to_string())
}

/// Queues the links of users with a `mail_to`. If that fails, clears `mail_to` and returns a note that says why.
pub(crate) fn send(context: &Context, users: &mut [Invitee], expires_ms: u64) -> Option<String> {
    let (organisation, help) =
        context.cluster.state().organisation().map_or(("Selvedge".to_owned(), String::new()), |it| (it.name, it.help));
    let until = time(expires_ms).replace('T', " ");
    let mail = |user: &Invitee| -> Option<(Address, Message)> {
        let address = user.mail_to.as_ref()?.parse().ok()?;
        let mut lines = vec![
            format!("You have been invited to {organisation}. Your user name is {}.", user.user_name),
            format!("Open the link to choose a passkey or password. It works once, until {until:.16} UTC."),
            "Do not forward this message: anyone with the link can sign in as you.".to_owned(),
        ];
        lines.extend((!help.is_empty()).then(|| format!("For help: {help}")));
        let link = Some(Link { label: "Accept the invitation", url: user.invitation.clone()? });
        Some((
            address,
            Message { title: format!("Your invitation to {organisation}"), lines, link, ..Message::default() },
        ))
    };
    let mails: Vec<_> = users.iter().filter_map(mail).collect();
    if mails.is_empty() {
        return None;
    }
    let error = notify::mail(context, mails).err()?;
    users.iter_mut().for_each(|user| user.mail_to = None);
    Some(format!("no mail was sent, so pass the links on yourself: {error}"))
}
