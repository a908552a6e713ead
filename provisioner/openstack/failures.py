"""The ways in which a call fails. The broker reports these messages, so none may hold a secret or the user data."""

import sys


class Failure(Exception):
    """A failure that the broker retries."""

    exit_status = 1


class InvalidCall(Failure):
    """The arguments, the settings or the request are malformed."""

    exit_status = 2


class NoCapacity(Failure):
    """A quota is exhausted, or the cloud is full. The broker does not retry."""

    exit_status = 69


class Undecided(Failure):
    """A change got no usable response, or met a concurrent one. Only a new look at the cloud tells what is left to do."""


class ZoneFailure(Failure):
    """A server cannot be created in this zone, but may be in another."""


class Rejected(Failure):
    """A service responded with an error, and the request had no effect."""

    def __init__(self, message: str, status: int, kind: str) -> None:
        super().__init__(message)
        self.status = status
        # Neutron's name for the error, such as `OverQuota`.
        self.kind = kind


def log(message: str) -> None:
    print(message, file=sys.stderr, flush=True)
