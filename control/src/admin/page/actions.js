// Defines the changes that an operator can make: when each applies, its confirmation and its request.
import { change } from "./api.js";
import { element } from "./dom.js";
import { clauses, destinationName, names, path, releaseName } from "./format.js";
import { hasEnded, siteState, tally } from "./states.js";

const RESULTS_MAX = 10;
const REPAIR_EFFECT = "reads all of its files, and gets its release again if anything differs. Local edits are undone.";

/** @param {Api.ReleaseDestination} destination @returns {Action[]} */
export function destinationActions(destination) {
  const { candidate, selector, sites } = destination;
  const actions = candidate ? [promote(destination, candidate), hold(destination, candidate), abort(destination)] : [];
  if (sites.filter(site => site.state === "hook_failed").length > 1) {
    actions.push({
      label: "Rerun failed hooks",
      question: `Rerun the failed hooks at ${destination.path}?`,
      effect: "Every site whose hook has failed at this path runs it again.",
      perform: () => repair({ path: destination.path, action: "hook" }),
    });
  }
  if (selector) {
    actions.push({
      label: "Repair all",
      question: `Repair all sites at ${destination.path}?`,
      effect: `Each site that has a release at this path and is not held ${REPAIR_EFFECT}`,
      perform: () => repair({ path: destination.path, action: "repair" }),
    });
  }
  return actions;
}

/** @param {Api.ReleaseDestination} destination @param {Api.ReleaseCandidate} candidate @returns {Action} */
function promote(destination, { wave, waves, failures, halt, held_at: heldAt }) {
  // Waves are numbered from 1, so the current number is the index of the next wave.
  const next = waves.at(wave);
  return {
    label: "Promote",
    question: `Promote ${candidateName(destination)}?`,
    effect: [
      halt && `This accepts the failures at ${names(halt.sites)} and lifts the halt. `,
      heldAt && "The hold ends. ",
      next ? `Wave ${wave + 1} of ${waves.length} starts, and admits ${next.percent} % of the sites.`
        : "The candidate becomes the stable release of all sites.",
    ],
    perform: () => changeRelease(destination, { action: "promote", wave, failures }),
  };
}

/** @param {Api.ReleaseDestination} destination @param {Api.ReleaseCandidate} candidate @returns {Action} */
function hold(destination, candidate) {
  if (candidate.held_at) {
    return {
      label: "End hold",
      question: `End the hold of ${candidateName(destination)}?`,
      effect: "The waves continue, unless the candidate is halted.",
      perform: () => changeRelease(destination, { action: "unhold" }),
    };
  }
  return {
    label: "Hold",
    question: `Hold ${candidateName(destination)}?`,
    effect: "The waves stop until you end the hold.",
    perform: () => changeRelease(destination, { action: "hold" }),
  };
}

/** @param {Api.ReleaseDestination} destination @returns {Action} */
function abort(destination) {
  const { stable } = destination;
  return {
    label: "Abort",
    question: `Abort ${candidateName(destination)}?`,
    effect: stable ? `The sites that have switched return to the stable release ${releaseName(stable)}.`
      : "No further site switches. This destination has no stable release to return to.",
    isDestructive: true,
    perform: () => changeRelease(destination, { action: "abort" }),
  };
}

/** @param {Api.ReleaseDestination} destination */
function candidateName(destination) {
  return `${releaseName(destination.desired)} at ${destinationName(destination)}`;
}

/**
 * The request names the order, so the node refuses it if another release has replaced the one that the user saw.
 * @param {Api.ReleaseDestination} destination @param {Omit<Api.ReleaseChange, "path">} fields
 */
async function changeRelease(destination, fields) {
  /** @type {Api.ReleaseChange} */
  const request = { path: destination.path, selector: destination.selector, order: destination.desired.order, ...fields };
  /** @type {Api.ReleaseChanged} */
  const changed = await change("POST", "/releases/change", request);
  return changed.summary;
}

/** @param {Api.ReleaseDestination} destination @param {Api.Release} release @returns {Action[]} */
export function historyActions(destination, release) {
  // Only a digest identifies a tree, because names can be reused.
  if (!release.digest || release.digest === destination.desired.digest) return [];
  /** @type {Api.RollbackRequest} */
  const request = {
    path: destination.path, selector: destination.selector, order: destination.desired.order, release: release.digest,
  };
  const wasNeverStable = ["aborted", "replaced", "cancelled"].includes(release.outcome ?? "");
  return [{
    label: `Roll back to ${releaseName(release)}`,
    question: `Roll ${destinationName(destination)} back to ${releaseName(release)}?`,
    effect: [
      `The sites switch to the tree ${release.digest.slice(0, 12)} and run their hooks.`,
      destination.candidate && ` The candidate ${releaseName(destination.desired)} is aborted.`,
      wasNeverStable && element("strong", ` ${releaseName(release)} was ${release.outcome} before it became stable.`),
    ],
    isDestructive: true,
    async perform() {
      /** @type {Api.Order} */
      const order = await change("POST", "/releases/rollback", request);
      return `Order ${order.id} returns the sites to ${releaseName(release)}.`;
    },
  }];
}

/** @param {Api.ReleaseDestination} destination @param {Api.ReleaseSite} site @returns {Action[]} */
export function siteActions(destination, site) {
  const target = { path: destination.path, sites: site.name };
  if (site.state === "hook_failed") {
    return [{
      label: "Rerun hook",
      question: `Rerun the hook of ${destination.path} at ${site.name}?`,
      effect: "The site runs its hook again with this release. Fix the cause of the failure first.",
      perform: () => repair({ ...target, action: "hook" }),
    }];
  }
  if (site.state !== "edited" && site.state !== "failed") return [];
  return [{
    label: "Repair",
    question: `Repair ${destination.path} at ${site.name}?`,
    effect: [`The site ${REPAIR_EFFECT}`, site.held && element("strong", " An operator holds this site.")],
    perform: () => repair({ ...target, action: "repair" }),
  }];
}

/** @param {Api.RepairRequest} request */
async function repair(request) {
  /** @type {Api.RepairResult} */
  const { sites } = await change("POST", "/releases/repair", request);
  const remaining = sites.filter(site => site.state !== "current").slice(0, RESULTS_MAX);
  return [
    sites.length ? `Sites: ${tally(sites)}.` : "No site needed it.",
    remaining.map(site => element("div",
      `${site.name}: ${clauses(siteState(site), site.reason)}`,
      site.hook_output && element("samp", site.hook_output))),
  ];
}

/** @param {Api.Transfer} transfer */
export function transferActions(transfer) {
  const route = `/transfers/${transfer.id}`;
  const subject = `transfer ${transfer.id} (${path(transfer.sources[0])}, with ${transfer.peer})`;
  return pauseAndCancel(transfer, subject,
    action => action === "cancel" ? change("DELETE", route) : change("POST", `${route}/${action}`));
}

/** @param {Api.Order} order */
export function orderActions(order) {
  const subject = `order ${order.id} (${order.path} to ${order.into})`;
  return pauseAndCancel(order, subject, action => change("PATCH", `/orders/${order.id}`, { action }));
}

/**
 * @param {{state: string}} transfer A transfer or an order.
 * @param {string} subject @param {(action: Api.OrderAction) => Promise<unknown>} send
 * @returns {Action[]}
 */
function pauseAndCancel(transfer, subject, send) {
  if (hasEnded(transfer)) return [];
  /** @type {(action: Api.OrderAction, label: string, effect: string) => Action} */
  const define = (action, label, effect) => ({
    label,
    question: `Do you want to ${action} ${subject}?`,
    effect,
    isDestructive: action === "cancel",
    perform: () => send(action).then(() => `The node will ${action} it.`),
  });
  return [
    transfer.state === "paused" ? define("resume", "Resume", "It continues, and reuses the data that has arrived.")
      : define("pause", "Pause", "It moves no data until you resume it. Partial files are preserved."),
    define("cancel", "Cancel transfer", "It ends and cannot be resumed. Files that are complete stay at the destination."),
  ];
}
