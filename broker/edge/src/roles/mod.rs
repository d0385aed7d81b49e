//! What only one kind of end needs: agents, portals and their phones, gateways at their sites, and devices with their posture.

pub(crate) mod agents;
pub(crate) mod branding;
pub(crate) mod locations;
pub(crate) mod phones;
pub(crate) mod portal_settings;
pub(crate) mod portal_tokens;
pub(crate) mod portals;
pub(crate) mod posture;
pub(crate) mod sightings;
pub(crate) mod sites;
