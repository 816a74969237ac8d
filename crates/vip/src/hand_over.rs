//! The one-shot `khavip hand-over`, run at host shutdown while the network is still up. The running khavip hands over the VIP
//! gracefully (P9) and starts a hold-off period, so that it does not reacquire it during the shutdown.

use std::path::Path;
use std::time::Duration;

use khactl_proto::v1::VipHandOverRequest;
use khactl_proto::v1::vip_client::VipClient;
use tonic::Request;
use tonic::transport::Endpoint;

use crate::error::VipError;

/// khavip itself waits at most 2 s for a lull, and 3 s until the VIP is gone.
const TIMEOUT: Duration = Duration::from_secs(7);

/// Requests a handover and waits for it. Returns whether the khavip at `socket` held the VIP.
pub fn hand_over(socket: &Path, hold_off: Duration) -> Result<bool, VipError> {
    let failed = |cause: Box<dyn std::error::Error + Send + Sync>| VipError::HandOver {
        path: socket.to_owned(),
        cause,
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|cause| failed(cause.into()))?;
    let ask = async {
        let channel = Endpoint::from_shared(format!("unix:{}", socket.display()))?
            .connect_timeout(TIMEOUT)
            .connect()
            .await?;
        let mut request = Request::new(VipHandOverRequest {
            successor_id: 0,
            planned: true,
            rest_ms: Some(u32::try_from(hold_off.as_millis()).unwrap_or(u32::MAX)),
        });
        request.set_timeout(TIMEOUT);
        let answer = VipClient::new(channel).hand_over(request).await?;
        Ok(answer.into_inner().held)
    };
    runtime.block_on(ask).map_err(failed)
}
