//! Time-based one-time passwords, with the settings that every authenticator app supports.
//!
//! **Source** RFC 6238.

use aws_lc_rs::{constant_time, hmac};
use data_encoding::BASE32_NOPAD;
use qrcode::QrCode;
use qrcode::render::svg;
use serde::{Deserialize, Serialize};

const STEP_MS: u64 = 30_000;

/// The secret that the app and the cluster share.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Seed([u8; 20]);

impl Seed {
    /// `None` if the system random number generator fails.
    pub fn generate() -> Option<Self> {
        let mut bytes = [0; 20];
        aws_lc_rs::rand::fill(&mut bytes).ok().map(|()| Self(bytes))
    }

    /// The time step of a code, if it is the current one or next to it.
    pub fn step_of(&self, entered: &str, now_ms: u64) -> Option<u64> {
        let entered: String = entered.split_whitespace().collect();
        let is_it = |step: &u64| {
            constant_time::verify_slices_are_equal(self.code(*step).as_bytes(), entered.as_bytes()).is_ok()
        };
        ((now_ms / STEP_MS).saturating_sub(1)..=now_ms / STEP_MS + 1).rev().find(is_it)
    }

    /// For typing into an app.
    pub fn text(&self) -> String {
        BASE32_NOPAD.encode(&self.0)
    }

    /// For scanning, as an `svg` element; `None` if the name is too long for a QR code.
    pub fn qr_code(&self, site: &str, user_name: &str) -> Option<String> {
        let encoded =
            |text: &str| form_urlencoded::byte_serialize(text.as_bytes()).collect::<String>().replace('+', "%20");
        let (site, user) = (encoded(site), encoded(user_name));
        let code = QrCode::new(format!("otpauth://totp/{site}:{user}?secret={}&issuer={site}", self.text())).ok()?;
        let image = code.render::<svg::Color<'_>>().build();
        Some(image[image.find("<svg")?..].to_owned())
    }

    fn code(&self, step: u64) -> String {
        let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, &self.0), &step.to_be_bytes());
        let tag = tag.as_ref();
        let at = usize::from(tag[tag.len() - 1] & 0xf);
        let number = u32::from_be_bytes([tag[at] & 0x7f, tag[at + 1], tag[at + 2], tag[at + 3]]);
        format!("{:06}", number % 1_000_000)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_codes_of_the_rfc_count_for_one_step_before_and_after() {
        let seed = Seed(*b"12345678901234567890");
        for (time_s, code) in [(59, "287082"), (1_111_111_109, "081 804"), (20_000_000_000, "353130")] {
            let steps = [time_s - 30, time_s, time_s + 30, time_s + 60].map(|now_s| seed.step_of(code, now_s * 1_000));
            assert_eq!(steps, [Some(time_s / 30), Some(time_s / 30), Some(time_s / 30), None]);
        }
        assert_eq!(seed.step_of("", 59_000), None);
    }
}
