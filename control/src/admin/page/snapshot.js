// Loads the data of one refresh. It requests only what the current tab shows, because all pages with one credential
// share its rate limit.
import { API, read, readOptional } from "./api.js";
import { hasEnded } from "./states.js";

const DAY_AGE_MS_MAX = 60000;
const FAILURES_AGE_MS_MAX = 30000;
const SCHEDULES_AGE_MS_MAX = 10000;

/** @type {{loadedAtMs: number, history: Api.PerformanceHistory | null}} */
let cachedDay = { loadedAtMs: -Infinity, history: null };

/** @type {{loadedAtMs: number, activity: string, transfers: Api.Transfer[]}} */
let cachedFailures = { loadedAtMs: -Infinity, activity: "", transfers: [] };

/** @type {{loadedAtMs: number, list: Api.ScheduleList | null}} */
let cachedSchedules = { loadedAtMs: -Infinity, list: null };

/** @param {Route} route @returns {Promise<Snapshot>} */
export async function load(route) {
  // This request is first, so that an invalid credential is sent only once.
  const caller = await read("/page/caller");
  if (!caller.role) {
    const [status, health] = await Promise.all([read(`${API}/status`), read("/health", [503])]);
    return { caller, status, health, fleet: null, fleetProblem: null, datasets: null };
  }
  const [status, health, cluster] = await Promise.all([
    read(`${API}/status`),
    read("/health", [503]),
    read(`${API}/fleet`, [404, 503]),
  ]);
  // 404 means that the node is in no cluster. After a 503, a halt may exist that the page cannot show.
  const fleet = cluster.members ? cluster : null;
  const fleetProblem = cluster.status === 503 ? cluster : null;
  const [datasets, failedTransfers, schedules, details] =
    await Promise.all([fleet && readOptional(`${API}/datasets`), loadFailures(status), loadSchedules(), loadTab(route, status)]);
  return { caller, status, health, fleet, fleetProblem, datasets, failedTransfers, schedules, ...details };
}

/** @param {Route} route @param {Api.Status} status @returns {Promise<Partial<Snapshot>>} */
async function loadTab(route, status) {
  // The fleet's response has only the latest orders.
  if (route.order) return { order: await readOptional(`${API}/orders/${route.order}`) };
  if (route.site || route.tab === "sites") return { peers: await read(`${API}/peers`) };
  if (route.tab === "node") {
    const [peers, events, config] = await Promise.all([
      read(`${API}/peers`),
      read(`${API}/events?limit=20`),
      readOptional(`${API}/config`),
    ]);
    return { peers, events, config };
  }
  const [transfers, incoming, rates, day] = await Promise.all([
    loadTransfers(status),
    readOptional(`${API}/incoming?limit=20`),
    read(`${API}/history/rates`),
    loadDay(),
  ]);
  return { transfers, incoming, rates, day };
}

/** @param {string} query @returns {Promise<Api.Transfer[]>} */
async function list(query) {
  return (await readOptional(`${API}/transfers?${query}`))?.transfers ?? [];
}

/**
 * The transfers that have failed, unless the same transfer has succeeded since. The newest is first.
 * @param {Api.Status} status
 */
async function loadFailures(status) {
  // The status counts each new failure, so the banner need not wait for the cache to expire.
  const activity = JSON.stringify(status.failed?.filter(work => work.kind === "transfer"));
  if (activity !== cachedFailures.activity || performance.now() - cachedFailures.loadedAtMs > FAILURES_AGE_MS_MAX) {
    const failed = (await Promise.all([list("state=failed&limit=100"), list("state=partial&limit=100")])).flat();
    const done = failed.length ? await list("state=done&limit=200") : [];
    /** @type {(transfer: Api.Transfer) => string} */
    const job = ({ direction, peer, sources, destination }) => JSON.stringify([direction, peer, sources, destination]);
    const isRepaired = (/** @type {Api.Transfer} */ failure) =>
      done.some(later => later.id > failure.id && !later.options.dry_run && job(later) === job(failure));
    const transfers = failed.filter(failure => !failure.options.dry_run && !isRepaired(failure));
    cachedFailures = { loadedAtMs: performance.now(), activity, transfers: transfers.sort((first, second) => second.id - first.id) };
  }
  return cachedFailures.transfers;
}

/** @param {Api.Status} status */
async function loadTransfers(status) {
  const newest = await list("limit=20");
  if (newest.filter(transfer => !hasEnded(transfer)).length >= status.transfers_active) return newest;
  // An unfinished transfer is older than these, and the operator must still be able to resume or cancel it.
  const states = ["running", "connecting", "interrupted", "paused", "queued"];
  const older = await Promise.all(states.map(state => list(`state=${state}&limit=50`)));
  return [...new Map([...older.flat(), ...newest].map(transfer => [transfer.id, transfer])).values()];
}

async function loadSchedules() {
  if (performance.now() - cachedSchedules.loadedAtMs > SCHEDULES_AGE_MS_MAX) {
    const list = await readOptional(`${API}/schedules`);
    cachedSchedules = { loadedAtMs: performance.now(), list };
  }
  return cachedSchedules.list;
}

async function loadDay() {
  if (performance.now() - cachedDay.loadedAtMs > DAY_AGE_MS_MAX) {
    const history = await readOptional(`${API}/history/performance?seconds=86400&points=144`);
    cachedDay = { loadedAtMs: performance.now(), history };
  }
  return cachedDay.history;
}
