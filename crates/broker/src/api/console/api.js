// Calls the tenant API. The session's token is in this origin's storage, which no other host name can read or write.

const TOKEN = "session";
/** The broker gives up on a change after 30 s. A read that takes long is repeated anyway. */
const TIMEOUT_MILLISECONDS = { read: 20_000, change: 40_000 };

export class ApiError extends Error {
  /**
   * @param {number} status 0 if there was no response.
   * @param {string} message
   */
  constructor(status, message) {
    super(message);
    this.status = status;
  }
}

export function isLoggedIn() {
  return localStorage.getItem(TOKEN) !== null;
}

/** @param {string | null} token */
export function setToken(token) {
  if (token === null) localStorage.removeItem(TOKEN);
  else localStorage.setItem(TOKEN, token);
}

/**
 * @param {...string} segments
 * @returns {string} Each segment after a slash, whatever characters it has.
 */
export function pathOf(...segments) {
  return segments.map((it) => `/${encodeURIComponent(it)}`).join("");
}

/**
 * When the session has ended, the window gets the event `logout`.
 * @param {string} method
 * @param {string} path Below /v1.
 * @param {unknown} [body]
 * @returns {Promise<any>}
 */
export async function call(method, path, body) {
  const token = localStorage.getItem(TOKEN);
  const headers = new Headers(token === null ? {} : { Authorization: `Bearer ${token}` });
  if (body !== undefined) headers.set("Content-Type", "application/json");
  // Without cookies: an application under the same domain can set enough of them to make every request too large.
  const timer = new AbortController();
  const { signal } = timer;
  setTimeout(() => timer.abort(), TIMEOUT_MILLISECONDS[method === "GET" ? "read" : "change"]);
  const unreachable = () => {
    throw new ApiError(0, signal.aborted ? "the broker does not respond: check your connection" : "cannot reach the broker: check your connection");
  };
  const response = await fetch(`/v1${path}`, { method, headers, body: JSON.stringify(body), credentials: "omit", signal }).catch(unreachable);
  const text = await response.text().catch(unreachable);
  const result = response.headers.get("Content-Type")?.includes("json") ? JSON.parse(text) : null;
  if (response.ok) return result;
  if (response.status === 401 && !path.startsWith("/login") && token === localStorage.getItem(TOKEN)) {
    setToken(null);
    dispatchEvent(new Event("logout"));
  }
  throw new ApiError(response.status, result?.description ?? `the broker responded with status ${response.status}: try again later`);
}
