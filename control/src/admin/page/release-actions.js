// Defines the changes of releases: when each is offered, and its request. The node computes what each would do, and refuses
// it if that is no longer what the dialog has shown.
import { change } from "./api.js";
import { element } from "./dom.js";
import { clauses, destinationName, releaseName } from "./format.js";
import { siteState, tally, wasStable } from "./states.js";

const RESULTS_MAX = 10;

/** @param {Api.ReleaseDestination} destination @param {Api.Order | undefined} order The order of the desired release. */
export function destinationActions(destination, order) {
  const { candidate, selector, path, sites } = destination;
  const subject = `${releaseName(destination.desired)} at ${destinationName(destination)}`;
  /** @type {(label: string, question: string, action: Api.ReleaseAction) => Action} */
  const define = (label, question, action) => changing(label, question, { path, selector, order: destination.desired.order, action });
  /** @type {Action[]} */
  const actions = [];
  // Held waves refuse a promotion.
  if (candidate && !candidate.held_at) {
    actions.push(define("Promote", `Promote ${subject}?`, "promote"), define("Hold", `Hold ${subject}?`, "hold"));
  }
  if (candidate?.held_at || destination.next_held_at) {
    actions.push(define("End hold", `End the hold of the waves at ${destinationName(destination)}?`, "unhold"));
  }
  if (candidate) actions.push({ ...define("Abort", `Abort ${subject}?`, "abort"), isDestructive: true });
  if (sites.filter(site => site.state === "hook_failed" && !site.held).length > 1) {
    actions.push(repairing("Rerun failed hooks", `Rerun the failed hooks at ${path}?`, { path, action: "hook" }));
  }
  if (selector && destination.state !== "ended") {
    actions.push(repairing("Repair all", `Repair all sites at ${path}?`, { path, action: "repair" }));
  }
  // An abort takes the place of cancelling the order.
  if (order?.state === "paused") {
    actions.push(changing("Resume transfer", `Resume the transfer of ${subject}?`, { path, selector, order: order.id, action: "resume" }));
  } else if (order && sites.some(site => site.state === "loading")) {
    actions.push(changing("Pause transfer", `Pause the transfer of ${subject}?`, { path, selector, order: order.id, action: "pause" }));
  }
  return actions;
}

/**
 * The rollback to an earlier release, of one site or else of the whole destination.
 * @param {Api.ReleaseDestination} destination @param {Api.Release} release @param {string | null} siteName
 * @returns {Action[]}
 */
export function historyActions(destination, release, siteName) {
  // Only a digest identifies a tree, because names can be reused.
  if (!release.digest || release.digest === destination.desired.digest || !wasStable(destination, release)) return [];
  const site = destination.sites.find(({ name }) => name === siteName);
  if (siteName && (!site || site.held || !selectsOneSite(siteName))) return [];
  /** @type {Api.RollbackRequest} */
  const request = { path: destination.path, selector: siteName ?? destination.selector, release: release.digest };
  const name = releaseName(release);
  return [{
    label: siteName ? `Roll this site back to ${name}` : `Roll back to ${name}`,
    question: `Roll ${siteName ? `${destination.path} at ${siteName}` : destinationName(destination)} back to ${name}?`,
    command: { rollback: request },
    isDestructive: true,
    async perform(token) {
      /** @type {Api.Order} */
      const order = await change("POST", "/releases/rollback", { ...request, if_effect: token });
      return `Order ${order.id} returns ${siteName ?? "the sites"} to ${name}.`;
    },
  }];
}

/** @param {Api.ReleaseDestination} destination @param {{name: string, held?: boolean}} site @returns {Action[]} */
export function holdActions({ path, selector }, { name, held }) {
  if (!selector || !selectsOneSite(name)) return [];
  // The node finds the record of the hold, which may have another selector.
  return [held
    ? changing("End this site's hold", `End the hold of ${path} at ${name}?`, { path, sites: name, action: "unhold" })
    : changing("Hold this site", `Hold ${path} at ${name}?`, { path, sites: name, action: "hold" })];
}

/** @param {Api.ReleaseDestination} destination @param {Api.ReleaseSite} site @returns {Action[]} */
export function repairActions({ path }, { name, state }) {
  if (!selectsOneSite(name)) return [];
  if (state === "hook_failed") {
    return [repairing("Rerun hook", `Rerun the hook of ${path} at ${name}?`, { path, sites: name, action: "hook" })];
  }
  if (state !== "edited" && state !== "failed") return [];
  return [repairing("Repair", `Repair ${path} at ${name}?`, { path, sites: name, action: "repair" })];
}

/**
 * A request takes the name as a selector, in which these names would mean other sites.
 * @param {string} name
 */
function selectsOneSite(name) {
  return name !== "all" && !/[,=]/.test(name);
}

/** @param {string} label @param {string} question @param {Api.ReleaseChange} request @returns {Action} */
function changing(label, question, request) {
  return {
    label,
    question,
    command: { change: request },
    async perform(token) {
      /** @type {Api.ReleaseChanged} */
      const changed = await change("POST", "/releases/change", { ...request, if_effect: token });
      return changed.summary;
    },
  };
}

/** @param {string} label @param {string} question @param {Api.RepairRequest} request @returns {Action} */
function repairing(label, question, request) {
  return {
    label,
    question,
    command: { repair: request },
    isDestructive: request.action === "repair",
    async perform(token) {
      /** @type {Api.RepairResult} */
      const { sites } = await change("POST", "/releases/repair", { ...request, if_effect: token });
      const remaining = sites.filter(site => site.state !== "current").slice(0, RESULTS_MAX);
      return [
        sites.length ? `Sites: ${tally(sites)}.` : "No site needed it.",
        remaining.map(site => element("div",
          `${site.name}: ${clauses(siteState(site), site.reason)}`,
          site.hook_output && element("samp", site.hook_output))),
      ];
    },
  };
}
