//! The applications that the user may use.

use selvedge_link::stream::Answer;
use selvedge_proto::control::{CatalogueEntry, Why, from_end};
use serde::{Deserialize, Serialize};

use crate::source::Own;
use crate::{Client, Error, Source};

/// The list, as a broker has sent it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Applications {
    /// The applications.
    pub entries: Vec<Application>,
    /// There may be more.
    pub is_partial: bool,
}

/// Like [`CatalogueEntry`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Application {
    /// The application's name.
    pub name: String,
    /// Its host name, wildcard or network.
    pub host: String,
    /// Its ports and port ranges.
    pub ports: Vec<String>,
    /// What the user still needs for access; empty if nothing.
    pub lacks: String,
}

impl Client {
    /// Lists the applications that the user may use.
    pub async fn applications(&self) -> Result<Applications, Error> {
        match self.source().await? {
            Source::Own(own) => own.applications().await,
            Source::Guest => self.guest().await?.applications().await,
        }
    }
}

impl Own {
    pub(crate) async fn applications(&self) -> Result<Applications, Error> {
        let question = |request| from_end::Message::Why(Why { request, list: true, ..Why::default() });
        let entry = |CatalogueEntry { name, host, ports, lacks }| Application { name, host, ports, lacks };
        match self.ask_any("", 0, question).await? {
            Answer::Catalogue(list) => {
                Ok(Applications { entries: list.entries.into_iter().map(entry).collect(), is_partial: list.is_partial })
            }
            Answer::Why(text) => Err(Error::Machine(text)),
            _ => Err(crate::source::another_answer()),
        }
    }
}
