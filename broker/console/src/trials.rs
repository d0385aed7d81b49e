//! Has every broker try a receiver, a channel or an identity provider, and shows what went wrong.

use std::time::Duration;

use axum::response::Response;
use selvedge_api::access::{TestDirectory, TestedDirectory};
use selvedge_api::channels::{TestChannel, TestedChannel};
use selvedge_api::receivers::{TestRequest, Tested};
use selvedge_broker_web::ask::{Answers, Refused};
use selvedge_domain::spec::Kind;

use crate::editor::link_to;
use crate::frame::{Frame, plain, quoted, sentence};
use crate::listing::{self, Row, Table, cells};
use crate::visitor::Visitor;

pub(super) const TIMEOUT: Duration = Duration::from_secs(45);

pub(super) async fn receiver(visitor: &Visitor, name: &str) -> Result<Response, Refused> {
    let request = TestRequest { name: name.to_owned() };
    let answers = visitor.ask.send::<Tested>("POST", "/api/v1/receivers/test", &request, TIMEOUT).await?;
    let frame = Frame::new(visitor, "/console/receivers", name, format!("selvedge receiver test {}", quoted(name)));
    let mut about = "Each broker sends a test record of every kind.".to_owned();
    for (_, tested) in &answers.given {
        about.extend(tested.warnings.iter().map(|warning| format!(" Warning: {}.", plain(warning))));
    }
    Ok(page(frame, Kind::Receiver, about, answers, |tested| tested.error))
}

pub(super) async fn channel(visitor: &Visitor, name: &str) -> Result<Response, Refused> {
    let request = TestChannel { name: name.to_owned() };
    let answers = visitor.ask.send::<TestedChannel>("POST", "/api/v1/channels/test", &request, TIMEOUT).await?;
    let frame = Frame::new(visitor, crate::channels::PATH, name, format!("selvedge channel test {}", quoted(name)));
    let about = "Each broker sends a test message. Mail goes to the alert recipients, or else to the sender.";
    Ok(page(frame, Kind::Channel, about.to_owned(), answers, |tested| tested.error))
}

pub(super) async fn directory(visitor: &Visitor, name: &str) -> Result<Response, Refused> {
    let request = TestDirectory { name: name.to_owned() };
    let answers = visitor.ask.send::<TestedDirectory>("POST", "/api/v1/directories/test", &request, TIMEOUT).await?;
    let frame = Frame::new(visitor, "/console/directories", name, format!("selvedge directory test {}", quoted(name)));
    let about = answers.own().map(|own| {
        let redirect = format!("Register this redirect URI with the identity provider: {}", own.redirect_uri);
        match &own.logout_uri {
            Some(uri) => format!("{redirect} and, optionally, this back-channel logout URI: {uri}"),
            None => redirect,
        }
    });
    Ok(page(frame, Kind::Directory, about.unwrap_or_default(), answers, |tested| tested.error))
}

/// The frame's title is the name of what was tested.
fn page<T>(
    mut frame: Frame,
    kind: Kind,
    about: String,
    answers: Answers<T>,
    error: fn(T) -> Option<String>,
) -> Response {
    let row = |(broker, answer)| {
        let error = error(answer);
        let result = sentence(error.as_deref().unwrap_or("passed"));
        Row { cells: cells![broker, result], is_alarm: error.is_some(), ..Row::default() }
    };
    let rows: Vec<Row> = answers.given.into_iter().map(row).collect();
    let links = vec![(link_to(kind, &frame.title), "Edit settings".to_owned())];
    frame.title += if rows.iter().any(|row| row.is_alarm) {
        " failed the test"
    } else if answers.missing.is_empty() {
        " passed the test"
    } else {
        " could not be tested on every broker"
    };
    let table =
        Table { title: "Results".to_owned(), about, links, columns: &["Broker", "Result"], rows, ..Table::default() };
    listing::page(frame.without(answers.missing), None, vec![table])
}
