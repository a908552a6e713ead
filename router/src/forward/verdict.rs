//! What the result of an attempt says about the health of its endpoint. Pure.

use std::time::Duration;

use super::failure::Failure;
use crate::upstream::Verdict;

/// A client that gives up after this long without a response may have met an endpoint that hangs.
const GAVE_UP_AFTER: Duration = Duration::from_secs(1);

/// Judges an attempt. `status` is that of the response, if one began. `shared` says that the failure
/// may concern only this request: its connection was pooled, which the endpoint may close at any
/// time, or only its stream was reset. `waited` is the age of the request.
pub(super) fn verdict(
    status: Option<u16>,
    failure: Option<&Failure>,
    shared: bool,
    waited: impl FnOnce() -> Duration,
) -> Verdict {
    use Failure::{ClientBody, ClientGone, ClientStalled, UpstreamGone, UpstreamStalled};
    match (status, failure) {
        (Some(502..=504), _) => Verdict::Suspect("upstream-gateway-error"),
        (_, Some(Failure::Reclaimed | Failure::Evicted | Failure::Idle | Failure::Revoked(_))) => {
            Verdict::Unknown
        }
        // A watch may be silent for as long as it likes.
        (Some(_), None | Some(ClientGone | ClientBody(_) | ClientStalled | UpstreamStalled)) => {
            Verdict::Served
        }
        (Some(_), Some(failure)) => Verdict::Suspect(failure.answer().reason),
        (None, Some(ClientGone)) if waited() >= GAVE_UP_AFTER => Verdict::Suspect("client-gone"),
        (None, None | Some(ClientGone | ClientBody(_) | ClientStalled)) => Verdict::Unknown,
        (None, Some(failure @ UpstreamGone)) if shared => Verdict::Suspect(failure.answer().reason),
        (None, Some(failure)) => Verdict::Failed(failure.answer().reason),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endpoint_is_not_blamed_for_clients_applications_or_closed_idle_connections() {
        let judge = |status, failure: Option<Failure>, shared, seconds| {
            verdict(status, failure.as_ref(), shared, || {
                Duration::from_secs(seconds)
            })
        };
        let gone = || Some(Failure::UpstreamGone);
        assert_eq!(judge(Some(500), None, false, 0), Verdict::Served);
        assert_eq!(
            judge(Some(200), Some(Failure::ClientGone), false, 9),
            Verdict::Served
        );
        assert_eq!(
            judge(None, Some(Failure::ClientStalled), false, 9),
            Verdict::Unknown
        );
        assert_eq!(
            judge(None, Some(Failure::ClientGone), false, 0),
            Verdict::Unknown
        );
        assert_eq!(
            judge(None, Some(Failure::ClientGone), false, 9),
            Verdict::Suspect("client-gone")
        );
        assert_eq!(
            judge(None, gone(), true, 0),
            Verdict::Suspect("upstream-gone")
        );
        assert_eq!(
            judge(None, gone(), false, 0),
            Verdict::Failed("upstream-gone")
        );
    }
}
