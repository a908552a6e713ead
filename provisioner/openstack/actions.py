"""Actions on an existing server. Nova rejects one that does not suit the server's state, so a repeated one does no harm."""

from cloud import NOVA, Cloud, Json
from failures import Failure, Rejected, Undecided, log
from servers import Server


def act(cloud: Cloud, server: Server, action: Json) -> bool:
    """Returns whether Nova has accepted it for certain. Either way, the caller looks at the server again."""
    try:
        cloud.post(NOVA, f"/servers/{server.id}/action", action)
    except Undecided as error:
        log(str(error))
        return False
    except Rejected as error:
        if not is_conflict_of_state(error):
            raise
        return False
    return True


def is_conflict_of_state(error: Rejected) -> bool:
    """Whether a concurrent call was faster. Status 409 is also that of a locked server, for which waiting is futile."""
    if error.status == 409:
        return "locked" not in str(error)
    return error.status == 400 and any(it in str(error) for it in ("has not been resized", "must change flavor"))


def start(cloud: Cloud, server: Server) -> None:
    """Powers on an idle server that does not run."""
    if server.status != "SHUTOFF":
        reason = f" ({server.fault})" if server.status == "ERROR" else ""
        raise Failure(f"{server} is in the state {server.status}{reason}, and is kept for its data: repair it, or replace the node")
    try:
        act(cloud, server, {"os-start": None})
    except Rejected as error:
        raise Failure(f"{server} cannot be started, because {error}: unlock it, or ask the cloud's operator") from None
