//! The page that shows a new phone's configuration, as a QR code and as a file.

use askama::Template;
use axum::http::StatusCode;
use axum::response::Response;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use qrcode::render::svg;
use qrcode::{EcLevel, QrCode};
use selvedge_broker_context::Problem;
use selvedge_proto::phone::KeyPair;
use selvedge_types::phone::Configuration;

use crate::login::page::render;

/// A longer configuration would have fewer than three pixels for each module of its QR code.
const QR_BYTES_MAX: usize = 1_400;

#[derive(Template)]
#[template(path = "phone_setup.html")]
struct Page {
    /// An `svg` element; empty if the browser draws it, and `None` if the configuration is too long.
    qr: Option<String>,
    file_base64: String,
    awaits_approval: bool,
}

/// Without `keys`, the browser has the private key, and `add.js` completes the page.
pub(super) fn page(
    name: &str,
    configuration: &Configuration,
    keys: Option<&KeyPair>,
    awaits_approval: bool,
) -> Result<Response, Problem> {
    let private_key = keys.map_or_else(String::new, |keys| STANDARD.encode(keys.private.as_slice()));
    let text = configuration.render(&private_key);
    let qr = match keys {
        _ if text.len() > QR_BYTES_MAX => None,
        Some(_) => Some(qr_svg(&text)?),
        None => Some(String::new()),
    };
    Ok(render(
        StatusCode::OK,
        &format!("Set up {name}"),
        &Page { qr, file_base64: STANDARD.encode(text), awaits_approval },
    ))
}

fn qr_svg(text: &str) -> Result<String, Problem> {
    let code = QrCode::with_error_correction_level(text, EcLevel::L).map_err(|error| Problem::internal(&error))?;
    let image = code.render::<svg::Color<'_>>().build();
    // HTML has no XML declaration.
    Ok(image.split_once("?>").map_or(image.as_str(), |(_, element)| element).to_owned())
}

#[cfg(test)]
mod tests {
    use base64::engine::general_purpose::STANDARD;

    use super::*;

    #[tokio::test]
    async fn a_configuration_with_too_many_networks_is_offered_only_as_a_file() {
        let configuration = Configuration {
            server_key: STANDARD.encode([9; 32]),
            endpoint: "apps.test:51820".to_owned(),
            networks: (0..200).map(|number| format!("10.{number}.0.0/24")).collect(),
            search: Vec::new(),
        };
        let page = page("Pixel", &configuration, None, false).unwrap();
        assert_eq!(page.status(), StatusCode::OK);
        let body = axum::body::to_bytes(page.into_body(), usize::MAX).await.unwrap();
        let text = String::from_utf8_lossy(&body);
        assert!(
            text.contains("too many networks")
                && text.contains("Download configuration")
                && !text.contains("id=\"qr\"")
        );
    }
}
