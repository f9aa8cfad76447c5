// Sends requests to this node, and stores the credential for them.
//
// The credential is in the session storage, which belongs to one tab and one origin. Unlike a cookie, the browser never
// adds it to a request, so another origin cannot use it.

export const API = "/api/v1/dwcp";
export const IS_HTTPS = location.protocol === "https:";

const CREDENTIAL = "dwcp-credential";
/** This timeout reveals a node that hangs with its connections open. */
const READ_TIMEOUT_MS = 10000;
/** The node gives a repair ten minutes. */
const CHANGE_TIMEOUT_MS = 610000;

/** A response with an error status. */
export class Refusal extends Error {
  /** @param {number} status @param {Api.Problem | null} problem */
  constructor(status, problem) {
    super(problem?.detail ?? problem?.title ?? `HTTP status ${status}`);
    this.status = status;
    this.type = problem?.type;
  }
}

export function credential() {
  return IS_HTTPS ? sessionStorage.getItem(CREDENTIAL) : null;
}

/** @param {string | null} secret */
export function setCredential(secret) {
  if (secret) sessionStorage.setItem(CREDENTIAL, secret);
  else sessionStorage.removeItem(CREDENTIAL);
}

/** @param {string} path @param {number[]} accepted Error statuses that come with the usual body. */
export async function read(path, accepted = []) {
  const response = await send(path, { method: "GET" }, READ_TIMEOUT_MS);
  return accepted.includes(response.status) ? response.json() : parse(response);
}

/**
 * Like `read`, but returns null if the node lacks the feature or its database is unavailable.
 * @param {string} path
 */
export async function readOptional(path) {
  try {
    return await read(path);
  } catch (error) {
    if (error instanceof Refusal && [404, 503, 507].includes(error.status)) return null;
    throw error;
  }
}

/** @param {string} method @param {string} path @param {object} [body] */
export async function change(method, path, body) {
  return parse(await send(API + path, { method, body: JSON.stringify(body) }, CHANGE_TIMEOUT_MS));
}

/** @param {string} path @param {RequestInit} request @param {number} timeoutMs */
function send(path, request, timeoutMs) {
  const headers = new Headers();
  if (credential()) headers.set("authorization", `Bearer ${credential()}`);
  if (request.body) headers.set("content-type", "application/json");
  const controller = new AbortController();
  setTimeout(() => controller.abort(new Error("timed out")), timeoutMs);
  return fetch(path, { ...request, headers, cache: "no-store", redirect: "error", signal: controller.signal });
}

/** @param {Response} response */
async function parse(response) {
  if (response.ok) return response.json();
  // An error from a proxy may not be JSON.
  throw new Refusal(response.status, await response.json().catch(() => null));
}

/** @param {unknown} error */
export function messageOf(error) {
  return error instanceof Error ? error.message : String(error);
}
