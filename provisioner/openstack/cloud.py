"""Requests to Nova, Neutron, Glance and Cinder, with tokens, retries and paging.

The SDK only authenticates. Its resource layer differs between releases, and does not tell a rejected request from a lost response.
"""

import random
import time
from dataclasses import dataclass, replace
from email.utils import parsedate_to_datetime
from typing import Any, Mapping
from urllib.parse import parse_qs, urlsplit

from credentials import load_region
from failures import Failure, Rejected, Undecided
from settings import Settings

Json = dict[str, Any]

# Pike, of 2017. It is the first that creates a server with its tags.
COMPUTE_VERSION = "compute 2.52"
ATTEMPTS = 6
REQUEST_TIMEOUT_SECONDS = 60
MAX_PAUSE_SECONDS = 60
MAX_MESSAGE_CHARACTERS = 300


@dataclass(frozen=True)
class Service:
    name: str
    catalog_type: str
    version: str
    microversion: str | None = None


NOVA = Service("Nova", "compute", "v2.1", COMPUTE_VERSION)
NEUTRON = Service("Neutron", "network", "v2.0")
GLANCE = Service("Glance", "image", "v2")
CINDER = Service("Cinder", "block-storage", "v3")
CINDER_ATTACHMENTS = replace(CINDER, microversion="volume 3.27")
CINDER_ONLINE_EXTEND = replace(CINDER, microversion="volume 3.42")


class Retry(Exception):
    """An attempt has failed in a way that may pass."""

    def __init__(self, reason: str, may_have_effect: bool, pause_seconds: float = 0) -> None:
        super().__init__(reason)
        self.may_have_effect = may_have_effect
        self.pause_seconds = pause_seconds


class Cloud:
    """One project of one region."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._region, self._listed_regions = load_region(settings)
        self._session = self._region.get_session()
        self._session.timeout = REQUEST_TIMEOUT_SECONDS
        self._clock_offset_seconds = 0.0
        self.project = ""
        # Every later request needs the project's ID or the catalog, which come with the first token.
        for attempt in range(1, ATTEMPTS + 1):
            try:
                self._log_in()
                break
            except Retry as retry:
                pause_or_give_up(retry, attempt)

    def now(self) -> float:
        """The time by the cloud's clock, which its timestamps can be compared with."""
        return time.time() + self._clock_offset_seconds

    def location(self) -> str:
        """Where its servers are. Other credentials do not see them."""
        region = self._region.get_region_name(NOVA.catalog_type) or self._nova_region()
        return f"the project {self.project} in the region {region}"

    def require_location(self, location: object, what: str) -> None:
        """With other credentials, an object would seem to be gone."""
        if location and location != self.location():
            raise Failure(f"{what} is in {location}, but the credentials are for {self.location()}: correct `openstack.clouds`")

    def other_regions(self) -> list[str]:
        """The regions that it could as well have taken, because no setting chooses one."""
        if self._settings.region:
            return []
        regions = self._listed_regions
        own = self._region.get_region_name(NOVA.catalog_type)
        if not own:
            own, catalog = self._nova_region(), self._session.auth.get_access(self._session).service_catalog
            regions = [str(it.region_name) for it in catalog.get_endpoint_data_list(service_type=NOVA.catalog_type)]
        return sorted(set(regions) - {own})

    def _nova_region(self) -> str:
        """The region of the catalog's endpoint that the SDK takes if the clouds file names none."""
        catalog = self._session.auth.get_access(self._session).service_catalog
        endpoint = catalog.endpoint_data_for(service_type=NOVA.catalog_type, interface=self._region.get_interface(NOVA.catalog_type) or "public")
        return str(endpoint.region_name)

    def entry(self) -> Json:
        """The cloud's entry in the clouds file."""
        return dict(self._region.config)

    def verifies_certificates(self) -> bool:
        return bool(self._session.verify)

    def roles(self) -> list[str]:
        """Those of the token. Not every kind of authentication knows them."""
        get_access = getattr(self._session.auth, "get_access", None)
        return list(get_access(self._session).role_names) if get_access else []

    def has(self, service: Service) -> bool:
        return bool(self._region.get_session_endpoint(service.catalog_type))

    def get(self, service: Service, path: str, **query: str) -> Json:
        return self._request(service, "GET", path, query, None)

    def find(self, service: Service, path: str) -> Json | None:
        try:
            return self.get(service, path)
        except Rejected as error:
            if error.status != 404:
                raise
            return None

    def post(self, service: Service, path: str, body: Json) -> Json:
        """Never repeats a request that may have taken effect: raises `Undecided`, and the caller must look."""
        return self._request(service, "POST", path, {}, body)

    def delete(self, service: Service, path: str) -> None:
        try:
            self._request(service, "DELETE", path, {}, None)
        except Rejected as error:
            if error.status != 404:
                raise

    def get_all(self, service: Service, path: str, collection: str, **query: str) -> list[Json]:
        """Every page of one of Nova's, Neutron's or Cinder's collections."""
        items: list[Json] = []
        marker: dict[str, str] = {}
        restarts = 0
        while True:
            try:
                page = self.get(service, path, **query, **marker)
            except Rejected as error:
                # The last item of the previous page has been deleted since.
                if not marker or error.status not in (400, 404) or restarts == ATTEMPTS:
                    raise
                items, marker, restarts = [], {}, restarts + 1
                continue
            items += page[collection]
            marker = next_marker(page.get(f"{collection}_links", []))
            if not marker or not page[collection]:
                return items

    def _request(self, service: Service, method: str, path: str, query: dict[str, str], body: Json | None) -> Json:
        attempt = 0
        while True:
            attempt += 1
            try:
                return self._attempt(service, method, path, query, body)
            except Retry as retry:
                if method == "POST" and retry.may_have_effect:
                    raise Undecided(f"{retry}: try again, or ask the cloud's operator") from None
                pause_or_give_up(retry, attempt)

    def _log_in(self) -> str:
        """Returns a token. The SDK keeps it until shortly before it expires."""
        from keystoneauth1 import exceptions

        try:
            token = str(self._session.get_token())
            self.project = self._session.get_project_id()
        except (exceptions.SSLError, OSError) as error:
            advice = f"check that {self._settings.ca} has the CA of its certificate as PEM" if self._settings.ca else "name the CA of its certificate in `openstack.ca`"
            raise Failure(f"the TLS connection to Keystone failed ({excerpt(str(error))}): {advice}") from None
        except exceptions.ClientException as error:
            status = getattr(error, "http_status", 0)
            if status not in (400, 401, 403, 404):
                pause = requested_pause(getattr(getattr(error, "response", None), "headers", {}))
                raise Retry(f"Keystone issued no token ({excerpt(str(error))})", False, pause) from None
            raise Failure(
                f"Keystone rejects the login with status {status}: correct the credentials and `auth_url` in {self._settings.clouds}"
            ) from None
        except ValueError:
            raise Retry("Keystone's response is not JSON", False) from None
        if not self.project:
            raise Failure(f"the credentials in {self._settings.clouds} name no project: add `project_id`, or use an application credential")
        return token

    def _attempt(self, service: Service, method: str, path: str, query: dict[str, str], body: Json | None) -> Json:
        from keystoneauth1 import exceptions

        headers = {"X-Auth-Token": self._log_in(), "Accept": "application/json"}
        if service.microversion:
            headers["OpenStack-API-Version"] = service.microversion
        url, what = self._endpoint(service) + path, f"{method} {path}"
        try:
            response = self._session.request(
                url, method, params=query, json=body, headers=headers, authenticated=False, raise_exc=False, redirect=False, log=False
            )
        except exceptions.ClientException as error:
            raise Retry(f"{service.name} did not respond to {what} ({type(error).__name__})", True) from None
        status, pause = response.status_code, requested_pause(response.headers)
        try:
            content = response.json() if response.content or response.headers.get("Content-Length", "0") != "0" else {}
        except ValueError:
            content = None
        if status >= 300:
            kind, message = read_error(content)
            reason = f"{service.name} responded to {what} with status {status} ({message})"
            if status == 406 and service.microversion:
                raise Failure(f"{service.name} lacks the microversion {service.microversion} ({message}): ask the cloud's operator to upgrade it")
            if status == 401:
                self._session.invalidate()
            # Older rate limiters respond with 413.
            if status in (401, 408, 429) or status >= 500 or (status == 413 and pause):
                raise Retry(reason, status >= 500, pause)
            raise Rejected(reason, status, kind)
        if not isinstance(content, dict):
            raise Retry(f"{service.name}'s response to {what} is incomplete or not JSON", True)
        if service == NOVA:
            self._note_nova_headers(response.headers)
        return content

    def _note_nova_headers(self, headers: Mapping[str, str]) -> None:
        # The legacy API drops fields that it does not know, and would create a server without its tags.
        if headers.get("OpenStack-API-Version") != COMPUTE_VERSION:
            raise Failure(f"Nova's endpoint ignores the microversion {COMPUTE_VERSION}: set `compute_endpoint_override` to its /v2.1 API")
        try:
            self._clock_offset_seconds = parsedate_to_datetime(headers.get("Date", "")).timestamp() - time.time()
        except ValueError:
            self._clock_offset_seconds = 0.0

    def _endpoint(self, service: Service) -> str:
        url = self._region.get_session_endpoint(service.catalog_type)
        if not url:
            raise Failure(f"the cloud's catalog has no {service.name}: correct `region_name` and `interface` in {self._settings.clouds}")
        return versioned(url, service.version)


def pause_or_give_up(retry: Retry, attempt: int) -> None:
    if attempt >= ATTEMPTS:
        raise Failure(f"{retry}: try again, or ask the cloud's operator") from None
    # The random factor spreads the calls of one order, which start together.
    time.sleep(max(retry.pause_seconds, 0.25 * 2**attempt * random.uniform(0.5, 1)))


def requested_pause(headers: Mapping[str, str]) -> float:
    seconds = headers.get("Retry-After", "")
    return min(int(seconds), MAX_PAUSE_SECONDS) if seconds.isdecimal() else 0


def versioned(url: str, version: str) -> str:
    """Catalogs list an endpoint with or without its version, and Nova's also with the project."""
    url = url.rstrip("/")
    has_version = any(it in ("v2", version) for it in urlsplit(url).path.split("/"))
    return url if has_version else f"{url}/{version}"


def next_marker(links: list[Json]) -> dict[str, str]:
    """Takes only the position from the link: behind a proxy, its host is often wrong."""
    queries = [parse_qs(urlsplit(it["href"]).query) for it in links if it["rel"] == "next"]
    return {name: query[name][0] for query in queries for name in ("marker", "limit") if name in query}


def read_error(content: object) -> tuple[str, str]:
    """The type and the message of `{"NeutronError": {...}}`, `{"badRequest": {...}}` and their like."""
    for details in content.values() if isinstance(content, dict) else []:
        if isinstance(details, dict) and "message" in details:
            return str(details.get("type", "")), excerpt(str(details["message"]))
    return "", "no message"


def excerpt(message: str) -> str:
    # After `Value:`, Nova quotes the invalid part of the request, which may contain the user data.
    return " ".join(message.partition("Value:")[0].split())[:MAX_MESSAGE_CHARACTERS].rstrip(".")
