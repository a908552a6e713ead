"""`start`: powers on the stopped servers of some keys. It does not wait for them, and it creates nothing."""

from actions import start
from cloud import Cloud, Json
from failures import Failure
from holdings import Holdings
from protocol import Request
from settings import Settings
from tags import Scope


def start_hosts(cloud: Cloud, settings: Settings, request: Request) -> Json:
    keys = request.texts("keys")
    failures = []
    for server in Holdings.find_without_volumes(cloud, Scope(settings.owner, request.text("cluster"))).servers:
        if server.key in keys and server.is_stopped():
            try:
                start(cloud, server)
            except Failure as failure:
                # A locked server must not keep the others off.
                failures.append(str(failure))
    if failures:
        raise Failure("; ".join(failures))
    return {}
