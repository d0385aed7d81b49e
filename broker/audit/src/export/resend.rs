//! What administrators can do about rejected records: count, resend and dismiss them.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use selvedge_domain::rows::Receiver;
use selvedge_domain::spec;
use tokio::task::block_in_place;

use super::{Connected, Delivery, Error, Exporter};

/// A resend that takes longer continues in the background.
const RESEND_WAIT: Duration = Duration::from_secs(20);

impl Exporter {
    /// Number of rejected records that are neither resent nor dismissed. Blocks.
    pub fn set_aside(&self, receiver: &Receiver) -> io::Result<u64> {
        Ok(self.rejected.ranges(receiver)?.iter().map(|range| range.count).sum())
    }

    /// Stops reporting the rejected records. Blocks.
    pub fn dismiss(&self, receiver: &Receiver) -> io::Result<()> {
        self.deliveries.update(receiver.id(), |delivered| delivered.rejecting = None);
        self.rejected.dismiss(receiver)
    }

    /// Sends the rejected records again, from the journal and with the receiver's current settings. Returns false if that
    /// is still running. After an error or a restart, they are all still set aside.
    pub async fn resend(self: Arc<Self>, receiver: Receiver) -> Result<bool, String> {
        if !self.resending.lock().insert(receiver.id()) {
            return Ok(false);
        }
        let task = selvedge_proto::spawn(async move {
            let result = self.resend_ranges(&receiver).await.map_err(|error| error.text());
            self.resending.lock().remove(&receiver.id());
            result.inspect_err(|error| tracing::warn!(receiver = receiver.name, %error, "cannot resend audit records"))
        });
        match tokio::time::timeout(RESEND_WAIT, task).await {
            Ok(ended) => ended.map_err(|error| error.to_string())?.map(|()| true),
            Err(_) => Ok(false),
        }
    }

    async fn resend_ranges(&self, receiver: &Receiver) -> Result<(), Error> {
        let ranges = self.rejected.ranges(receiver).map_err(Error::SetAside)?;
        if ranges.is_empty() {
            return Ok(());
        }
        // A start time that was set since would clear the records without sending them.
        let encoder = self.encoder(&spec::Receiver { start: String::new(), ..receiver.spec() })?;
        let mut connected = self.connect(receiver).await?;
        if let Connected::Https(https) = &mut connected {
            https.is_resending = true;
        }
        let again = Delivery::new(self, receiver, &encoder, connected).resend(&ranges).await?;
        block_in_place(|| self.rejected.replace(receiver, &ranges, again)).map_err(Error::SetAside)
    }
}
