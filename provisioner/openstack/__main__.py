"""The OpenStack host provider: `python3 -I -B DIRECTORY SETTINGS_FILE VERB`. See docs/reference/provider-protocol.md."""

import json
import sys
from typing import Callable

from acquire import acquire
from check import check
from cloud import Cloud, Json
from disks import attach, destroy, release_disk
from failures import Failure, InvalidCall, log
from protocol import Request
from release import list_clusters, list_hosts, release
from resize import resize
from settings import Settings
from start import start_hosts

VERBS: dict[str, Callable[[Cloud, Settings, Request], Json]] = {
    "acquire": acquire,
    "clusters": list_clusters,
    "list": list_hosts,
    "start": start_hosts,
    "resize": resize,
    "release": release,
    "attach": attach,
    "destroy": destroy,
    "release-disk": release_disk,
}


def respond(arguments: list[str]) -> Json:
    if len(arguments) != 2 or arguments[1] not in [*VERBS, "check"]:
        raise InvalidCall(f"the arguments are invalid: give the settings file, and {', '.join(VERBS)} or check")
    settings, verb = Settings.read(arguments[0]), arguments[1]
    if verb == "check":
        return check(settings)
    request = Request.parse(sys.stdin.buffer.read())
    return VERBS[verb](Cloud(settings), settings, request)


def main() -> int:
    try:
        print(json.dumps(respond(sys.argv[1:])))
    except Failure as failure:
        log(str(failure))
        return failure.exit_status
    return 0


if __name__ == "__main__":
    sys.exit(main())
