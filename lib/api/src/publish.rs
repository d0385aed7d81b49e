//! Publishing an application to browsers in one step, for the CLI and the console.

use selvedge_domain::name::Host;
use selvedge_domain::spec::{Object, PortalGroup, Segment, WebApplication};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::machines::PortalList;

/// What to do when there is neither a portal group nor a built-in portal.
pub const NO_PORTAL: &str = "this broker's server has no usable portal. Run `sudo selvedge setup NAME` there again, or \
    start the portal's container, and finalise any upgrade. For another server, add a portal group, then run \
    `selvedge portal create`";
const NO_CERTIFICATE: &str = "the portal has no certificate yet. In /etc/selvedge/portal.toml, or in its container's \
    `SELVEDGE_SETTINGS`, add `[acme]`, or `[[certificates]]` with `certificate` and `key` files that it can read. Then \
    restart the portal";

/// A portal that shares a broker's server and port.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct BuiltInPortal {
    /// The portal group that it is in, or joins once that exists.
    pub group: String,
    /// The public port, unless it is 443.
    pub port: Option<u16>,
    /// The server's host name.
    pub server: String,
    /// The broker's own names, which never lead to the portal.
    pub reserved_names: Vec<String>,
    /// It has certificate files or ACME, or needs neither.
    pub has_certificates: bool,
    /// Browsers reach the broker's port through a web server.
    pub is_behind_web_server: bool,
}

impl BuiltInPortal {
    /// The portal group to create for it.
    pub fn new_group(&self) -> PortalGroup {
        PortalGroup { name: self.group.clone(), port: self.port.map_or(0, u32::from), ..PortalGroup::default() }
    }
}

/// The change that publishes a web application.
#[derive(Debug)]
pub struct Publication {
    /// The web application, and its portal group if that is new.
    pub objects: Vec<Object>,
    /// What the administrator has to know or do.
    pub notes: Vec<String>,
}

impl Publication {
    /// Plans the change. An empty `portal_group` means the only group, or else that of the built-in portal.
    ///
    /// **Errors**: a message for the administrator.
    pub fn plan(mut application: WebApplication, existing: &[Object], portals: &PortalList) -> Result<Self, String> {
        let Ok(Host::Name(hostname)) = Host::parse(&application.hostname) else {
            return Err("the public name must be only a host name, such as `wiki.example.com`".to_owned());
        };
        let replaces_other = |object: &Object| {
            matches!(object, Object::WebApplication(web)
                if web.name.eq_ignore_ascii_case(&application.name) && !web.segment.eq_ignore_ascii_case(&application.segment))
        };
        if existing.iter().any(replaces_other) {
            return Err(format!("the web application `{}` belongs to another application", application.name));
        }
        let (group, is_new) = choose_group(&application.portal_group, existing, portals.built_in.as_ref())?;
        let built_in = portals.built_in.as_ref().filter(|portal| portal.group.eq_ignore_ascii_case(&group.name));
        let mut notes = vec![format!(
            "users open {}. In public DNS, point `{hostname}` at {}",
            group.origin(&hostname),
            built_in.map_or("the group's portals", |portal| portal.server.as_str())
        )];
        if let Some(portal) = built_in {
            if portal.reserved_names.iter().any(|name| name.eq_ignore_ascii_case(&hostname)) {
                return Err(format!("`{hostname}` is the broker's own name: choose another public name"));
            }
            notes.push(format!(
                "the portal on {} decrypts browsers' traffic to this application, so that server can read it",
                portal.server
            ));
            if portal.is_behind_web_server {
                notes.push("add this name to the web server's configuration for Selvedge".to_owned());
            }
            if !portal.has_certificates {
                notes.push(NO_CERTIFICATE.to_owned());
            }
        } else if !portals.portals.iter().any(|portal| portal.group == group.name && !portal.machine.revoked) {
            notes.push(format!("portal group `{}` has no portal: add one with `selvedge portal create`", group.name));
        } else {
            notes.push("the servers of the group's portals can read browsers' traffic to this application".to_owned());
        }
        application.hostname = hostname;
        application.portal_group.clone_from(&group.name);
        let mut objects = vec![Object::WebApplication(application.into())];
        objects.extend(is_new.then_some(Object::PortalGroup(group)));
        Ok(Self { objects, notes })
    }
}

/// The web application that gives browsers an existing application under a public name.
///
/// If the application has several ports, it is that of HTTPS or else of HTTP; the broker refuses other ambiguities.
pub fn for_browsers(segment: &Segment, hostname: &str, existing: &[Object]) -> WebApplication {
    let published = existing.iter().find_map(|object| match object {
        Object::WebApplication(web) if web.segment == segment.name && web.hostname.eq_ignore_ascii_case(hostname) => {
            Some(web)
        }
        _ => None,
    });
    if let Some(web) = published {
        return WebApplication::clone(web);
    }
    let is_taken = existing
        .iter()
        .any(|it| matches!(it, Object::WebApplication(web) if web.name.eq_ignore_ascii_case(&segment.name)));
    let usual_port = [443, 80].into_iter().find(|port: &u32| segment.tcp.contains(&port.to_string()));
    WebApplication {
        name: if is_taken { hostname } else { &segment.name }.to_owned(),
        segment: segment.name.clone(),
        hostname: hostname.to_owned(),
        port: usual_port.filter(|_| segment.tcp.len() > 1).unwrap_or(0),
        ..WebApplication::default()
    }
}

/// Returns the group, and whether it has yet to be created.
fn choose_group(
    name: &str,
    existing: &[Object],
    built_in: Option<&BuiltInPortal>,
) -> Result<(PortalGroup, bool), String> {
    let is_meant = |own: &str| name.is_empty() || own.eq_ignore_ascii_case(name);
    let groups = Vec::from_iter(existing.iter().filter_map(|object| match object {
        Object::PortalGroup(group) if is_meant(&group.name) => Some(group),
        _ => None,
    }));
    match (&groups[..], built_in.filter(|portal| is_meant(&portal.group))) {
        (&[only], _) => Ok((only.clone(), false)),
        ([], Some(portal)) => Ok((portal.new_group(), true)),
        ([], None) if name.is_empty() => Err(NO_PORTAL.to_owned()),
        ([], None) => Err(format!("portal group `{name}` not found")),
        _ => Err("there are several portal groups: choose one (`--portal-group`)".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_built_in_portal_is_used_only_without_another_group_or_by_name() {
        let portal = BuiltInPortal {
            group: "built-in".to_owned(),
            reserved_names: vec!["access.test".to_owned()],
            ..BuiltInPortal::default()
        };
        let groups =
            ["a", "b"].map(|name| Object::PortalGroup(PortalGroup { name: name.into(), ..Default::default() }));
        for (hostname, group, existing, has_portal, expected) in [
            ("wiki.test", "", 0, true, "server can read it"),
            ("wiki.test", "", 0, false, "no usable portal"),
            ("wiki.test", "", 1, true, "`a` has no portal"),
            ("wiki.test", "", 2, true, "several portal groups"),
            ("wiki.test", "built-in", 2, true, "server can read it"),
            ("wiki.test", "c", 2, true, "not found"),
            ("Access.test", "", 0, true, "own name"),
            ("https://wiki.test", "", 0, true, "only a host name"),
        ] {
            let portals = PortalList { portals: Vec::new(), built_in: has_portal.then(|| portal.clone()) };
            let wanted = WebApplication { hostname: hostname.into(), portal_group: group.into(), ..Default::default() };
            let plan = format!("{:?}", Publication::plan(wanted, &groups[..existing], &portals));
            assert!(plan.contains(expected), "{plan}");
        }
    }
}
