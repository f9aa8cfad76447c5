// Defines the changes of releases: when each applies, its confirmation and its request. Each confirmation says how many
// sites change and what is deleted. Each request names the order that the user saw, so the node refuses an outdated one.
import { change } from "./api.js";
import { element } from "./dom.js";
import { clauses, counted, destinationName, names, releaseName } from "./format.js";
import { siteState, tally, wasStable } from "./states.js";

const RESULTS_MAX = 10;
const NO_CHANGE = { sites: "None.", deletes: "Nothing." };
const SWITCH_DELETES = "Old releases beyond those that a site keeps. Edited and added files are saved beside the release.";
const REPAIR_DELETES = "Nothing. Edited files, and added ones that are not excluded, are saved beside the release.";
const REPAIR_EFFECT = "reads all of its files, and gets its release again if anything differs.";

/** @param {Api.ReleaseDestination} destination @param {Api.FleetView} fleet @returns {Action[]} */
export function destinationActions(destination, fleet) {
  const { candidate, selector, path } = destination;
  const actions = candidate ? [holdWaves(destination, candidate), abort(destination)] : [];
  // Held waves refuse a promotion.
  if (candidate && !candidate.held_at) actions.unshift(promote(destination, candidate));
  // A repair covers every selector at the path.
  const asked = (fleet.releases ?? []).filter(other => other.path === path).flatMap(unheld);
  const failed = asked.filter(site => site.state === "hook_failed");
  if (unheld(destination).filter(site => site.state === "hook_failed").length > 1) {
    actions.push({
      label: "Rerun failed hooks",
      question: `Rerun the failed hooks at ${path}?`,
      effect: "Every site whose hook has failed at this path runs it again. A site that has returned to an earlier tree switches first.",
      impact: switching(failed),
      perform: () => repair(destination, { action: "hook" }),
    });
  }
  if (selector) {
    const edited = asked.filter(site => site.state === "edited");
    actions.push({
      label: "Repair all",
      question: `Repair all sites at ${path}?`,
      effect: `Each site that has a release at this path and is not held ${REPAIR_EFFECT}`,
      impact: { sites: `Up to ${counted(asked.length, "site")}. Edits are known at ${listed(edited)}.`, deletes: REPAIR_DELETES },
      isDestructive: true,
      perform: () => repair(destination, { action: "repair" }),
    });
  }
  return actions;
}

/** @param {Api.ReleaseDestination} destination @param {Api.ReleaseCandidate} candidate @returns {Action} */
function promote(destination, { wave, waves, failures, halt }) {
  // Waves are numbered from 1, so the current number is the index of the next wave.
  const next = waves.at(wave);
  return {
    label: "Promote",
    question: `Promote ${candidateName(destination)}?`,
    effect: [
      halt && `This accepts the failures at ${names(halt.sites)} and lifts the halt. `,
      next ? `Wave ${wave + 1} of ${waves.length} starts, and admits ${next.percent} % of the sites.`
        : "The candidate becomes the stable release of all sites.",
    ],
    impact: admitting(destination, next?.percent ?? 100),
    perform: () => changeRelease(destination, { action: "promote", wave, failures }),
  };
}

/**
 * The node chooses the sites of a wave, so the page knows only an upper bound.
 * @param {Api.ReleaseDestination} destination @param {number} percent @returns {Impact}
 */
function admitting(destination, percent) {
  const waiting = unheld(destination).filter(site => !runs(destination, site, destination.desired));
  const share = Math.ceil(destination.sites.length * percent / 100);
  if (percent === 100) return switching(waiting);
  const bound = Math.min(share, waiting.length);
  return { sites: `Up to ${counted(bound, "site")} in this wave, and ${waiting.length} in all.`, deletes: SWITCH_DELETES };
}

/** @param {Api.ReleaseDestination} destination @param {Api.ReleaseCandidate} candidate @returns {Action} */
function holdWaves(destination, candidate) {
  if (candidate.held_at) {
    return {
      label: "End hold",
      question: `End the hold of ${candidateName(destination)}?`,
      effect: "The waves continue, unless the candidate is halted.",
      impact: admitting(destination, 100),
      perform: () => changeRelease(destination, { action: "unhold" }),
    };
  }
  return {
    label: "Hold",
    question: `Hold ${candidateName(destination)}?`,
    effect: "The waves stop until you end the hold.",
    impact: NO_CHANGE,
    perform: () => changeRelease(destination, { action: "hold" }),
  };
}

/** @param {Api.ReleaseDestination} destination @returns {Action} */
function abort(destination) {
  const { stable, desired } = destination;
  return {
    label: "Abort",
    question: `Abort ${candidateName(destination)}?`,
    effect: stable ? `The sites that have switched return to the stable release ${releaseName(stable)}.`
      : "No release is stable, so the sites that have switched return to the trees that they had, if any.",
    impact: switching(unheld(destination).filter(site => runs(destination, site, desired))),
    isDestructive: true,
    perform: () => changeRelease(destination, { action: "abort" }),
  };
}

/**
 * The rollback to an earlier release, of one site or else of the whole destination.
 * @param {Api.ReleaseDestination} destination @param {Api.Release} release @param {string | null} siteName
 * @returns {Action[]}
 */
export function historyActions(destination, release, siteName) {
  // Only a digest identifies a tree, because names can be reused.
  if (!release.digest || release.digest === destination.desired.digest || !wasStable(destination, release)) return [];
  const meant = unheld(destination).filter(site => !siteName || site.name === siteName);
  // A site that has the release already verifies it, and moves its edits aside.
  const changing = meant.filter(site => site.state === "edited" || !runs(destination, site, release));
  if (siteName && !(changing.length && selectsOneSite(siteName))) return [];
  /** @type {Api.RollbackRequest} */
  const request = {
    path: destination.path, selector: siteName ?? destination.selector, order: destination.desired.order, release: release.digest,
  };
  const name = releaseName(release);
  const tree = release.digest.slice(0, 12);
  return [{
    label: siteName ? `Roll this site back to ${name}` : `Roll back to ${name}`,
    question: `Roll ${siteName ? `${destination.path} at ${siteName}` : destinationName(destination)} back to ${name}?`,
    effect: siteName ? `The site switches to the tree ${tree}. It follows its group's next release, unless you hold it.` : [
      `The sites switch to the tree ${tree} at once, without waves, and run their hooks.`,
      destination.candidate && ` The candidate ${releaseName(destination.desired)} is aborted.`,
    ],
    impact: switching(changing),
    isDestructive: true,
    async perform() {
      /** @type {Api.Order} */
      const order = await change("POST", "/releases/rollback", request);
      return `Order ${order.id} returns ${siteName ?? "the sites"} to ${name}.`;
    },
  }];
}

/** @param {Api.ReleaseDestination} destination @param {Api.ReleaseSite} site @returns {Action[]} */
export function holdActions(destination, site) {
  if (!destination.selector || !selectsOneSite(site.name)) return [];
  // The node finds the record of the hold, which may have another selector.
  const target = { selector: undefined, sites: site.name };
  if (site.held) {
    return [{
      label: "End this site's hold",
      question: `End the hold of ${destination.path} at ${site.name}?`,
      effect: "The site follows the releases of its group again.",
      impact: switching(site.state === "current" ? [] : [site]),
      perform: () => changeRelease(destination, { ...target, action: "unhold" }),
    }];
  }
  return [{
    label: "Hold this site",
    question: `Hold ${destination.path} at ${site.name}?`,
    effect: "The site keeps its present tree, whatever is released or rolled back, until you end the hold.",
    impact: NO_CHANGE,
    perform: () => changeRelease(destination, { ...target, action: "hold" }),
  }];
}

/** @param {Api.ReleaseDestination} destination @param {Api.ReleaseSite} site @returns {Action[]} */
export function repairActions(destination, site) {
  if (!selectsOneSite(site.name)) return [];
  const sites = `${listed([site])}.`;
  if (site.state === "hook_failed") {
    return [{
      label: "Rerun hook",
      question: `Rerun the hook of ${destination.path} at ${site.name}?`,
      effect: "The site runs its hook again with this release. Fix the cause of the failure first.",
      // A site that has returned to an earlier tree switches again.
      impact: runs(destination, site, destination.desired) ? { ...NO_CHANGE, sites } : switching([site]),
      perform: () => repair(destination, { sites: site.name, action: "hook" }),
    }];
  }
  if (site.state !== "edited" && site.state !== "failed") return [];
  return [{
    label: "Repair",
    question: `Repair ${destination.path} at ${site.name}?`,
    effect: [`The site ${REPAIR_EFFECT}`, site.held && element("strong", " An operator holds this site.")],
    impact: { sites, deletes: [REPAIR_DELETES, site.state === "edited" && site.reason && element("samp", site.reason)] },
    isDestructive: true,
    perform: () => repair(destination, { sites: site.name, action: "repair" }),
  }];
}

/**
 * A request takes the name as a selector, in which these names would mean other sites.
 * @param {string} name
 */
function selectsOneSite(name) {
  return name !== "all" && !/[,=]/.test(name);
}

/** @param {Api.ReleaseDestination} destination */
function unheld(destination) {
  return destination.sites.filter(site => !site.held);
}

/**
 * A site reports only the name of its tree. Names can be reused, so its state decides if that identifies a release.
 * @param {Api.ReleaseDestination} destination @param {Api.ReleaseSite} site @param {Api.Release} release
 */
function runs({ desired, stable }, site, release) {
  const known = site.state === "current" ? desired : site.on_stable && stable;
  if (!known) return site.has === releaseName(release);
  return known.order === release.order || Boolean(known.digest && known.digest === release.digest);
}

/** @param {Api.ReleaseSite[]} sites @returns {Impact} */
function switching(sites) {
  return sites.length ? { sites: `${listed(sites)}.`, deletes: SWITCH_DELETES } : NO_CHANGE;
}

/** @param {Api.ReleaseSite[]} sites */
function listed(sites) {
  return sites.length ? `${counted(sites.length, "site")}: ${names(sites.map(site => site.name))}` : "no site";
}

/** @param {Api.ReleaseDestination} destination */
function candidateName(destination) {
  return `${releaseName(destination.desired)} at ${destinationName(destination)}`;
}

/** @param {Api.ReleaseDestination} destination @param {Omit<Api.ReleaseChange, "path">} fields */
async function changeRelease(destination, fields) {
  /** @type {Api.ReleaseChange} */
  const request = { path: destination.path, selector: destination.selector, order: destination.desired.order, ...fields };
  /** @type {Api.ReleaseChanged} */
  const changed = await change("POST", "/releases/change", request);
  return changed.summary;
}

/** @param {Api.ReleaseDestination} destination @param {Omit<Api.RepairRequest, "path">} fields */
async function repair(destination, fields) {
  /** @type {Api.RepairRequest} */
  const request = { path: destination.path, order: destination.desired.order, ...fields };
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
