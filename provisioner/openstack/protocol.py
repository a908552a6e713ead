"""The broker's request. A field is checked when it is read, so unknown ones are ignored."""

import base64
import json
from dataclasses import dataclass, field
from typing import Any

from failures import InvalidCall

# Nova's limits for a name or a value of metadata, and for the user data in Base64.
MAX_TEXT_BYTES = 255
MAX_USER_DATA_BYTES = 65535

# The least CPUs and MiB of memory.
SIZES = {"small": (2, 4096), "medium": (4, 8192), "large": (8, 16384)}
# The root disk that a host gets by default, at least.
MIN_DISK_GB = 40
# The size of a new data disk.
DATA_DISK_GB = 20
# The broker's default `provider.timeout`. A younger object may belong to a call in progress.
CALL_TIMEOUT_SECONDS = 1800


@dataclass(frozen=True)
class Request:
    fields: dict[str, Any] = field(repr=False)

    @staticmethod
    def parse(text: bytes) -> "Request":
        try:
            fields = json.loads(text)
        except ValueError:
            fields = None
        if not isinstance(fields, dict):
            raise InvalidCall("the request is not a JSON object: write one to standard input")
        return Request(fields)

    def text(self, name: str) -> str:
        value = self.fields.get(name)
        if not (isinstance(value, str) and value.isascii() and value.isprintable() and 0 < len(value) <= MAX_TEXT_BYTES):
            raise InvalidCall(f"the request has no valid `{name}`: give 1 to {MAX_TEXT_BYTES} printable ASCII characters")
        return value

    def number(self, name: str) -> int:
        value = self.fields.get(name)
        if not (isinstance(value, int) and value > 0):
            raise InvalidCall(f"the request has no valid `{name}`: give a positive whole number")
        return value

    def size(self) -> str:
        size = self.text("size")
        if size not in SIZES:
            raise InvalidCall(f"the request has the unknown size {size}: use {', '.join(SIZES)}")
        return size

    def has_peers(self) -> bool:
        """Whether the host is one of several masters."""
        count = self.fields.get("masters")
        return isinstance(count, int) and count > 1

    def texts(self, name: str) -> list[str]:
        values = self.fields.get(name) or []
        if not (isinstance(values, list) and all(isinstance(it, str) for it in values)):
            raise InvalidCall(f"the request has no valid `{name}`: give a list of names")
        return values

    def encoded_user_data(self) -> str:
        text = self.fields.get("user_data")
        if not (isinstance(text, str) and text):
            raise InvalidCall("the request has no `user_data`: give the server's cloud-init data")
        encoded = base64.b64encode(text.encode()).decode()
        if len(encoded) > MAX_USER_DATA_BYTES:
            raise InvalidCall(f"the request's `user_data` exceeds Nova's {MAX_USER_DATA_BYTES} bytes in Base64: shorten it")
        return encoded
