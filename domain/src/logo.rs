//! The organisation's logo, which objects carry as a `data:` URL.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

/// Largest logo. Every broker keeps it in memory, and so do the revisions that replace it.
pub const LOGO_BYTES_MAX: usize = 64 * 1_024;

/// Why an image cannot be the logo.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The text is something else, such as a link or a path.
    #[error("not a base64 data URL: in a file, write `logo: {{file: PATH}}`")]
    NotDataUrl,
    /// The image exceeds [`LOGO_BYTES_MAX`].
    #[error("the image is larger than 64 KiB: scale it down to a height of about 100 pixels")]
    TooLarge,
    /// Browsers may not display the file.
    #[error("not a PNG, JPEG, WebP or SVG image")]
    Format,
}

/// An image that browsers display.
#[derive(Debug, PartialEq, Eq)]
pub struct Logo {
    /// Detected from the content, because file names are often wrong.
    pub media_type: &'static str,
    /// The image file. An SVG may contain scripts: serve it in a sandbox.
    pub bytes: Vec<u8>,
}

impl Logo {
    /// Checks the size and format of an image file.
    pub fn new(bytes: Vec<u8>) -> Result<Self, Error> {
        if bytes.len() > LOGO_BYTES_MAX {
            return Err(Error::TooLarge);
        }
        let media_type = match &bytes[..] {
            [0x89, b'P', b'N', b'G', ..] => "image/png",
            [0xff, 0xd8, 0xff, ..] => "image/jpeg",
            [b'R', b'I', b'F', b'F', _, _, _, _, b'W', b'E', b'B', b'P', ..] => "image/webp",
            text if is_svg(&String::from_utf8_lossy(text)) => "image/svg+xml",
            _ => return Err(Error::Format),
        };
        Ok(Self { media_type, bytes })
    }

    /// Reads a `data:` URL.
    pub fn parse(url: &str) -> Result<Self, Error> {
        let (head, data) = url.split_once(";base64,").ok_or(Error::NotDataUrl)?;
        if !head.starts_with("data:") || head.len() > 64 {
            return Err(Error::NotDataUrl);
        }
        Self::new(STANDARD.decode(data).map_err(|_| Error::NotDataUrl)?)
    }

    /// Writes a `data:` URL.
    pub fn to_url(&self) -> String {
        format!("data:{};base64,{}", self.media_type, STANDARD.encode(&self.bytes))
    }
}

/// Stands for a logo's URL in audit records and reviews; empty if that is.
pub fn summary(url: &str) -> String {
    if url.is_empty() {
        String::new()
    } else {
        format!("(image {})", hex::encode(&crate::sha256(&[url.as_bytes()])[..8]))
    }
}

/// Replaces the logo in an object's YAML with its [`summary`].
pub fn abridged(yaml: &str) -> String {
    match yaml.lines().find_map(|line| line.strip_prefix("logo: ")) {
        Some(url) if url.contains(";base64,") => yaml.replace(url, &summary(url.trim_matches(['"', '\'']))),
        _ => yaml.to_owned(),
    }
}

fn is_svg(text: &str) -> bool {
    text.trim_start_matches('\u{feff}').trim_start().starts_with('<')
        && text.contains("<svg")
        && !text.contains("<html")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_small_images_are_logos_whatever_their_url_claims() {
        let svg = Logo::new("\u{feff}<?xml version=\"1.0\"?>\r\n<svg/>".into()).unwrap();
        assert!(abridged(&format!("name: a\nlogo: {}\n", svg.to_url())).starts_with("name: a\nlogo: (image "));
        assert_eq!(Logo::parse(&svg.to_url().replace("image/svg+xml", "text/html")), Ok(svg));
        assert_eq!(Logo::new("<html><svg/></html>".into()), Err(Error::Format));
        assert_eq!(Logo::new(vec![0; LOGO_BYTES_MAX + 1]), Err(Error::TooLarge));
        assert_eq!(Logo::parse("logo.png"), Err(Error::NotDataUrl));
    }
}
