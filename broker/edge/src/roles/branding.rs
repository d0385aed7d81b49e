//! The organisation's name, logo and help contact, for clients and portals.
//!
//! Clients ask for the logo only when their page is opened: it is too large to send to each one that attaches.

use std::time::{Duration, Instant};

use selvedge_broker_core::overload::Work;
use selvedge_domain::State;
use selvedge_domain::logo::{self, Logo};
use selvedge_proto::control::from_broker::Message as Out;
use selvedge_proto::control::{Branding, WhyAnswer};

use crate::Edge;
use crate::registry::ends::End;

/// Minimum interval between two logos for one device.
pub(crate) const LOGO_INTERVAL_MIN: Duration = Duration::from_secs(2);

/// All fields are empty if the cluster has no organisation.
pub(crate) fn told(state: &State) -> Branding {
    let Some(own) = state.organisation() else { return Branding::default() };
    Branding { name: own.name, help: own.help, logo_id: logo::summary(&own.logo) }
}

/// A `data:` URL with the detected media type; empty if there is no logo.
pub(crate) fn logo_url(state: &State) -> String {
    state.organisation().and_then(|own| Logo::parse(&own.logo).ok()).map_or_else(String::new, |logo| logo.to_url())
}

pub(crate) fn send_logo(edge: &Edge, end: &End, request: u64) {
    let is_admitted =
        edge.logos.begin(end.subject, Instant::now()) && edge.overload.admit(Work::List, end.subject).is_ok();
    let text = if is_admitted { logo_url(&edge.ground.state()) } else { String::new() };
    end.send(Out::WhyAnswer(WhyAnswer { request, text, catalogue: None }));
}
