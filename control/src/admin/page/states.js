// Decides the word and the colour of each state. All sections use it, so that they agree about a site.
import { spaced } from "./format.js";

/** @type {[Tone, string[]][]} */
const TONES = [
  ["bad", ["halted", "hook failed", "failed", "denied", "unhealthy", "unreachable", "unavailable", "down", "open", "error",
    "overdue", "invalid"]],
  ["warning", ["held", "edited", "blocked", "absent", "degraded", "unknown", "partial", "interrupted", "waiting", "paused",
    "half-open", "warn", "aborted", "rolled back", "evacuating", "leaving"]],
  ["good", ["stable", "current", "healthy", "done", "up", "accepting", "active"]],
  ["active", ["advancing", "loading", "running", "connecting", "finishing", "storing"]],
];

/** @param {string} state @returns {Tone} */
export function toneOf(state) {
  return TONES.find(([, states]) => states.includes(state))?.[0] ?? "neutral";
}

/** @param {Api.ReleaseSite} site */
export function siteState(site) {
  return site.held && site.state === "blocked" ? "held" : spaced(site.state);
}

/** @param {Api.ReleaseSite} site */
export function differs(site) {
  return site.state !== "current" && !site.on_stable;
}

/** @param {{state: string}} transfer A transfer or an order. */
export function hasEnded(transfer) {
  return ["done", "partial", "failed", "cancelled"].includes(transfer.state);
}

/**
 * Whether the order carries a release of the destination. The page shows the destination instead of such an order,
 * whose states would describe the same sites in other words.
 * @param {Api.Order} order @param {Api.ReleaseDestination} destination
 */
export function carries(order, destination) {
  const { desired, stable, failed, history } = destination;
  return [desired, stable, failed, ...history].some(release => release?.order === order.id);
}

/** @param {Api.ReleaseDestination} destination @param {Api.Release} release */
export function wasStable({ stable }, release) {
  return release.order === stable?.order || ["superseded", "rolled_back", "ended"].includes(release.outcome ?? "");
}

/**
 * What each site has at each of its destinations.
 * @param {Api.FleetView} fleet
 */
export function releasesBySite(fleet) {
  const all = (fleet.releases ?? []).flatMap(({ path, sites }) => sites.map(site => ({ path, site })));
  return groupBy(all, entry => entry.site.name);
}

/**
 * @template T
 * @param {T[]} items @param {(item: T) => string} keyOf
 */
export function groupBy(items, keyOf) {
  /** @type {Map<string, T[]>} */
  const groups = new Map();
  for (const item of items) {
    const group = groups.get(keyOf(item)) ?? [];
    group.push(item);
    groups.set(keyOf(item), group);
  }
  return groups;
}

/**
 * Counts the sites in each state, as in `1 hook failed, 3 ready`.
 * @param {Api.ReleaseSite[]} sites
 */
export function tally(sites) {
  return [...groupBy(sites, siteState)].map(([state, group]) => `${group.length} ${state}`).join(", ");
}
