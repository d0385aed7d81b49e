//! The protocol: services, wire messages, data-plane frames, and the identity of TLS peers.
//!
//! Wire messages become validated domain types in this crate; stored types are in `selvedge_domain`.
#![warn(missing_docs)]

pub mod branding;
pub mod broker_list;
pub mod browser_grant;
pub mod cause;
pub mod certificate_file;
pub mod clock;
pub mod codec;
pub mod congestion;
pub mod feature;
pub mod forwarded;
pub mod frame;
pub mod grant;
pub mod hello;
pub mod http2;
pub mod http_client;
pub mod https;
pub mod identity;
pub mod incoming;
pub mod jobs;
pub mod join;
pub mod jwks;
pub mod lineage;
pub mod liveness;
pub mod os;
pub mod outbound;
pub mod phone;
pub mod places;
pub mod posture;
pub mod private_file;
pub mod program;
pub mod proxy_protocol;
pub mod renewal;
pub mod resume;
pub mod seal;
pub mod seldom;
pub mod stall;
pub mod state_file;
mod task;
pub mod text_file;
pub mod tls;
pub mod websocket;

pub use generated::selvedge::control::v1 as control;
pub use generated::selvedge::peer::v1 as peer;
pub use generated::selvedge::relay::v1 as relay;
pub use task::spawn;

/// Style sheet of the pages that users see at brokers and portals.
pub const PAGE_STYLE: &str = include_str!("page.css");

/// Generated from `proto/*.proto`: `control` (streams of clients and connectors), `relay` (calls between the edges of
/// brokers) and `peer` (Raft and related calls between brokers, and the formats that the cluster stores).
#[allow(missing_docs, clippy::all, clippy::pedantic)]
mod generated {
    pub mod selvedge {
        pub mod control {
            pub mod v1 {
                tonic::include_proto!("selvedge.control.v1");
            }
        }
        pub mod peer {
            pub mod v1 {
                tonic::include_proto!("selvedge.peer.v1");
            }
        }
        pub mod relay {
            pub mod v1 {
                tonic::include_proto!("selvedge.relay.v1");
            }
        }
    }
}
