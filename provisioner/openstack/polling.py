"""How the provider waits for the cloud, and for its other calls."""

import hashlib
import socket
import time
from contextlib import contextmanager, suppress
from typing import Iterator

MAX_POLL_INTERVAL_SECONDS = 5
# How long a call may keep the next one waiting, and how many may be ahead of one: a cluster's other masters.
TURN_SECONDS = 120
MAX_TURNS_AHEAD = 4


def polls(timeout_seconds: float) -> Iterator[None]:
    """Yields at once, and then at growing intervals until the timeout."""
    began = time.monotonic()
    yield
    while (elapsed := time.monotonic() - began) < timeout_seconds:
        time.sleep(min(1 + elapsed / 10, MAX_POLL_INTERVAL_SECONDS))
        yield


@contextmanager
def turn(name: str) -> Iterator[None]:
    """Excludes this machine's other calls with that name, unless they take too long. The kernel frees it if a call is killed."""
    with socket.socket(socket.AF_UNIX) as lock:
        for _ in polls(TURN_SECONDS * MAX_TURNS_AHEAD):
            with suppress(OSError):
                lock.bind(f"\0gatehouse-{hashlib.sha256(name.encode()).hexdigest()}")
                break
        yield
