// The banners at the top of every tab, with the most urgent first. A green one appears only if there is no other.
import { element, keyed, withAttributes } from "./dom.js";
import { between, clauses, counted, destinationName, duration, names, path, releaseName, spaced, time } from "./format.js";
import { scheduleFindings } from "./schedules.js";
import { carries, differs, groupBy, hasEnded, releasesBySite, siteState, toneOf } from "./states.js";
import { ending, note } from "./widgets.js";

/** @typedef {{key: string, tone: Tone, title: string, detail?: Content}} Finding */

/** @type {Tone[]} */
const URGENCY = ["bad", "warning", "active"];
/** @type {Record<Api.ReleaseHaltCause, string>} */
const HALT_CAUSES = { hook_failed: "The hook failed at", unreachable: "After the switch began, contact was lost with" };
const OUTPUTS_MAX = 3;
const FAILURE_AGE_MS_MAX = 24 * 3600 * 1000;

/** @param {Finding[]} all */
export function banners(all) {
  /** @type {Finding[]} */
  const shown = all.length ? all : [{ key: "none", tone: "good", title: "Nothing needs attention" }];
  return withAttributes({ id: "attention", "aria-label": "Attention" }, element("section", shown.map(finding => {
    const title = withAttributes({ role: finding.tone === "bad" ? "alert" : "status" }, element("strong", finding.title));
    return keyed(finding.key, element(`div.banner.${finding.tone}`, title, " ", finding.detail));
  })));
}

/** @param {Snapshot} snapshot */
export function findings(snapshot) {
  const { fleet } = snapshot;
  const own = [...ofNode(snapshot), ...scheduleFindings(snapshot), ...ofFailures(snapshot)];
  const all = fleet ? [...ofReleases(fleet), ...own, ...ofMembers(fleet), ...ofOrders(fleet)] : own;
  return all.sort((first, second) => URGENCY.indexOf(first.tone) - URGENCY.indexOf(second.tone));
}

/** @param {Api.FleetView} fleet @returns {Generator<Finding>} */
function* ofReleases(fleet) {
  const destinations = fleet.releases ?? [];
  for (const destination of destinations) {
    const name = destinationName(destination);
    const subject = `${releaseName(destination.desired)} at ${name}`;
    const { halt, held_at: heldAt } = destination.candidate ?? {};
    if (halt) yield { key: `halt ${name}`, tone: "bad", title: `Halted: ${subject}`, detail: haltDetail(destination, halt, fleet.now) };
    const { failed, unselected = [] } = destination;
    if (failed) yield { key: `failed ${name}`, tone: "bad", title: `Failed: ${releaseName(failed)} at ${name}`, detail: ending(failed) };
    yield* listed(`No longer selected at ${name}`, "warning", unselected);
    if (heldAt) yield { key: `hold ${name}`, tone: "warning", title: `Held: ${subject}`, detail: `since ${time(heldAt)}` };
    if (destination.next_held_at) {
      const detail = `since ${time(destination.next_held_at)}. No site switches to it until you end the hold.`;
      yield { key: `hold ${name}`, tone: "warning", title: `Held: the next release at ${name}`, detail };
    }
    const heldSites = new Set([...destination.held_sites ?? [], ...destination.sites.filter(site => site.held).map(site => site.name)]);
    yield* listed(`Sites that are held at ${name}`, "warning", [...heldSites].map(site => ({ name: site })));
    if (destination.state === "advancing") yield { key: `waves ${name}`, tone: "active", title: `Advancing: ${subject}` };
    // These sites do not differ yet, but they will not be ready for their wave.
    const stuck = destination.sites.filter(site => site.on_stable && ["failed", "blocked"].includes(siteState(site)));
    yield* listed(`Sites that cannot load ${subject}`, "warning", stuck);
  }
  for (const destination of destinations) {
    const sites = destination.sites.filter(differs);
    // The banner of a halt already names the sites that caused it.
    if (sites.every(site => destination.candidate?.halt?.sites.includes(site.name))) continue;
    const tones = sites.map(site => toneOf(siteState(site)));
    const name = destinationName(destination);
    yield {
      key: `sites ${name}`,
      tone: URGENCY.find(tone => tones.includes(tone)) ?? "active",
      title: `${counted(sites.length, "site")} ${sites.length === 1 ? "differs" : "differ"} at ${name}`,
      detail: clauses(...[...groupBy(sites, siteState)].map(([state, group]) => `${state}: ${names(group.map(site => site.name))}`)),
    };
  }
}

/** @param {Api.ReleaseDestination} destination @param {Api.ReleaseHalt} halt @param {string} now */
function haltDetail({ sites, stable }, halt, now) {
  const withOutput = sites.filter(site => site.hook_output && halt.sites.includes(site.name));
  const outputs = [...groupBy(withOutput, site => site.hook_output ?? "")].slice(0, OUTPUTS_MAX);
  const onStable = sites.filter(site => site.on_stable).length;
  return [
    element("p",
      `${HALT_CAUSES[halt.cause]} ${names(halt.sites)}. No further site switches.`,
      stable && onStable > 0 && ` The stable release ${releaseName(stable)} still runs at ${counted(onStable, "site")}.`),
    outputs.map(([output, group]) =>
      keyed(output, element("samp", element("b", `${names(group.map(site => site.name))}: `), output))),
    note(`Halted at ${time(halt.at)}, ${between(halt.at, now)} ago`),
  ];
}

/** @param {Snapshot} snapshot @returns {Generator<Finding>} */
function* ofNode({ health, status, fleet, fleetProblem, datasets }) {
  if (fleetProblem) yield { key: "fleet", tone: "bad", title: "The state of the cluster is unknown", detail: fleetProblem.detail };
  if (typeof fleet?.stale_s === "number") {
    const detail = `For ${duration(fleet.stale_s)}. Newer orders and changes may be missing.`;
    yield { key: "quorum", tone: "bad", title: "No quorum", detail };
  }
  if (health.status !== "healthy") {
    const tone = health.status === "degraded" ? "warning" : "bad";
    yield { key: "health", tone, title: `This node is ${health.status}`, detail: health.error ?? names(health.unhealthy_components) };
  }
  if (health.circuit_breaker !== "closed") {
    yield { key: "breaker", tone: "warning", title: `The circuit breaker is ${health.circuit_breaker}` };
  }
  // Releases have banners of their own.
  for (const { kind, cause, count, message } of status.blocked?.filter(work => work.kind !== "release") ?? []) {
    const detail = count > 1 ? `${message} (and ${count - 1} more)` : message;
    yield { key: `blocked ${kind} ${cause.kind}`, tone: "warning", title: "Work is blocked", detail };
  }
  if (status.drained) yield { key: "drained", tone: "warning", title: "This node is drained" };
  if (!status.enabled) yield { key: "disabled", tone: "warning", title: "This node is disabled" };
  for (const state of ["unavailable", "degraded"]) {
    yield* listed(`Data sets that are ${state}`, toneOf(state), datasets?.datasets.filter(set => set.state === state) ?? []);
  }
}

/** @param {Snapshot} snapshot @returns {Generator<Finding>} */
function* ofFailures({ status, failedTransfers }) {
  if (failedTransfers?.length) {
    const detail = failedTransfers.map(({ id, peer, sources, finished_at: at, error }) =>
      keyed(id, element("p", `Transfer ${id} (${path(sources[0])}, with ${peer})`, at && ` at ${time(at)}`, error && `: ${error}`)));
    yield { key: "transfers", tone: "bad", title: `Failed: ${counted(failedTransfers.length, "transfer")}`, detail };
  }
  for (const { kind, cause, count, message, failed_at: at } of status.failed ?? []) {
    // Releases have banners of their own. The list of transfers outlasts a restart, but only a role may read it.
    const isShownElsewhere = kind === "release" || (kind === "transfer" && failedTransfers && cause.kind !== "deadline_missed");
    if (isShownElsewhere || !at || Date.now() - Date.parse(at) > FAILURE_AGE_MS_MAX) continue;
    const detail = clauses(message, `at ${time(at)}`, count > 1 && `${count} times since the node started`);
    yield { key: `failed ${kind} ${cause.kind}`, tone: "warning", title: `Failed: ${spaced(kind)}`, detail };
  }
}

/** @param {Api.FleetView} fleet @returns {Generator<Finding>} */
function* ofMembers(fleet) {
  const releases = releasesBySite(fleet);
  const others = fleet.members.filter(member => member.name !== fleet.node);
  // An absent site that differs is in the banner of its destination.
  const silent = others.filter(({ name, state }) =>
    state === "unreachable" && !releases.get(name)?.some(({ site }) => site.state === "absent" && differs(site)));
  yield* listed("No heartbeat", "warning", silent);
  yield* listed("Failing health checks", "warning", others.filter(({ state }) => state === "unhealthy" || state === "degraded"));
  yield* listed("On a standby uplink", "warning", fleet.members.filter(member => member.standby_uplink));
}

/** @param {Api.FleetView} fleet @returns {Generator<Finding>} */
function* ofOrders(fleet) {
  for (const order of fleet.orders.filter(order => !hasEnded(order))) {
    if (!fleet.releases?.some(destination => carries(order, destination))) {
      const failed = order.receivers.filter(({ state }) => state === "failed" || state === "denied");
      yield* listed(`Order ${order.id} cannot deliver`, "warning", failed);
    }
    const { promise, risk } = order.outlook ?? {};
    if (promise !== "at_risk" && promise !== "broken") continue;
    const title = `Order ${order.id} ${promise === "broken" ? "has missed" : "may miss"} its deadline`;
    yield { key: `order ${order.id}`, tone: "warning", title, detail: clauses(order.path, risk) };
  }
}

/** @param {string} title @param {Tone} tone @param {{name: string}[]} items @returns {Finding[]} */
function listed(title, tone, items) {
  return items.length ? [{ key: title, tone, title, detail: names(items.map(item => item.name)) }] : [];
}
