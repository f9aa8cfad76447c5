// One card for each destination: its releases, waves, sites per version, sites and history.
import { actionButtons } from "./dialog.js";
import { element, keyed } from "./dom.js";
import { between, clauses, counted, destinationName, duration, names, rate, releaseName, time } from "./format.js";
import { destinationActions, historyActions, holdActions, repairActions } from "./release-actions.js";
import { differs, groupBy, siteState, tally, toneOf, wasStable } from "./states.js";
import { badge, ending, facts, link, meter, note, progress, rowLimit, siteBadge, table } from "./widgets.js";

/** @param {Api.ReleaseDestination} destination @param {Api.FleetView} fleet @param {View} view */
export function destinationCard(destination, fleet, view) {
  const { candidate, stable, desired, author } = destination;
  const order = fleet.orders.find(({ id }) => id === desired.order);
  const sites = siteTable(destination, order, view);
  const unselected = unselectedTable(destination, view);
  const held = heldTable(destination, view);
  if (view.isNarrowed && !sites && !unselected && !held) return null;
  // A site's page offers only the actions on that site.
  const actions = view.site
    ? destination.sites.filter(site => site.name === view.site).flatMap(site => holdActions(destination, site))
    : destinationActions(destination, order);
  return keyed(destinationName(destination), element("section.card.destination",
    element("header",
      element("h2", destination.path, " ", element("small", destination.selector ? `for ${destination.selector}` : "not in force")),
      destination.state && badge(destination.state),
      actionButtons(view, actions)),
    // The banner explains a halt.
    destination.notice && !candidate?.halt && note(destination.notice),
    view.canAct && author && author !== fleet.node && note(`Change this release on the page of its author, ${author}.`),
    element("div.columns",
      element("div",
        facts({
          "Stable release": stable ? releaseTitle(stable) : "none",
          "Candidate": candidate && releaseTitle(desired),
          "Submitted by": desired.created_by,
          "Failures": candidate && [candidate.failures, " ", element("small", `(${candidate.max_failures} allowed)`)],
        }),
        candidate && waves(candidate, destination.sites, fleet.now)),
      versions(destination)),
    element("h3", "Sites ", element("small", tally(destination.sites))),
    element("div.sites", sites ?? note(view.isNarrowed ? "No row matches." : "No site belongs to this destination.")),
    unselected && [element("h3", "Members that no release selects any more"), element("div.unselected", unselected)],
    held && [element("h3", "Other sites that are held here"), element("div.held", held)],
    history(destination, view)));
}

/** @param {Api.Release} release */
function releaseTitle(release) {
  const details = clauses(release.name && release.digest?.slice(0, 12), release.restores && "rollback");
  return [releaseName(release), " ", element("small", details)];
}

/** @param {Api.ReleaseCandidate} candidate @param {Api.ReleaseSite[]} sites @param {string} now */
function waves(candidate, sites, now) {
  if (!candidate.waves.length) return note("The candidate has no waves, and admits every site at once.");
  const steps = element("ol.waves", candidate.waves.map((step, index) => {
    const { tone, text } = waveState(candidate, index + 1, now);
    const share = index === 0 && candidate.canaries ? candidate.canaries : `${step.percent} %`;
    return element(`li.wave.${tone}${index < candidate.wave ? "" : ".later"}`,
      element("strong", `Wave ${index + 1}: ${share}`),
      element("span", text),
      step.soak_s ? element("small", `pause ${duration(step.soak_s)}`) : null);
  }));
  const failed = sites.filter(site => site.state === "hook_failed").map(site => site.name);
  return [steps, failed.length > 0 && element("p.toned.bad", `The hook has failed at ${names(failed)}.`)];
}

/** @param {Api.ReleaseCandidate} candidate @param {number} wave @param {string} now @returns {{tone: Tone, text: string}} */
function waveState(candidate, wave, now) {
  // A promotion ends a wave whatever its result, so an earlier wave is not known to have passed.
  if (wave < candidate.wave) return { tone: "neutral", text: "ended" };
  if (wave > candidate.wave) return { tone: "neutral", text: "not started" };
  if (candidate.halt) return { tone: "bad", text: "halted" };
  if (candidate.held_at) return { tone: "warning", text: "held" };
  if (candidate.pause_ends_at) return { tone: "active", text: `pause ends in ${between(now, candidate.pause_ends_at)}` };
  return { tone: "active", text: "in progress" };
}

/** @param {Api.ReleaseDestination} destination */
function versions({ sites, stable, candidate, desired, state }) {
  /** @type {Map<string, {role: string, tone: Tone}>} */
  const roles = new Map();
  if (candidate) roles.set(releaseName(desired), { role: "candidate", tone: toneOf(state ?? "advancing") });
  if (stable) roles.set(releaseName(stable), { role: "stable", tone: "good" });
  const groups = [...groupBy(sites, site => site.has ?? "none known")];
  groups.sort(([, first], [, second]) => second.length - first.length);
  return element("div.versions", note("Sites per version"), groups.map(([version, group]) =>
    keyed(version, element(`div.version.${roles.get(version)?.tone ?? "neutral"}`,
      element("span", element("strong", version), " ", element("small", roles.get(version)?.role)),
      meter(group.length / sites.length),
      element("span", counted(group.length, "site"))))));
}

/** @param {Api.ReleaseDestination} destination @param {Api.Order | undefined} order @param {View} view */
function siteTable(destination, order, view) {
  const rows = destination.sites.filter(site =>
    view.matches(site.name, destination.path, siteState(site), site.has, site.reason, site.hook_output));
  // The node has sorted the sites by state. One that differs or has a warning must not be cut off behind those that wait.
  /** @type {(site: Api.ReleaseSite) => number} */
  const urgency = site => differs(site) ? 2 : Number(site.held || !site.reachable || (site.state === "current" && Boolean(site.reason)));
  rows.sort((first, second) => urgency(second) - urgency(first));
  return table({
    rows,
    key: site => site.name,
    rowsMax: rowLimit(view, 10),
    columns: [
      { title: "Site", kind: "name", cell: site => link("site", site.name) },
      { title: "State", kind: "state", cell: siteBadge },
      { title: "Has", cell: site => site.has },
      { title: "Keeps", cell: site => view.site && site.keeps?.join(", ") },
      { title: "Reason", kind: "text", cell: site => [order && loadingProgress(site, order), reason(site)] },
      { title: "Actions", kind: "actions", cell: site => actionButtons(view, repairActions(destination, site)) },
    ],
  });
}

/** @param {Api.ReleaseDestination} destination @param {View} view */
function unselectedTable({ unselected = [], path }, view) {
  return table({
    rows: unselected.filter(site => view.matches(site.name, path, site.has, site.reason)),
    key: site => site.name,
    rowsMax: rowLimit(view, 10),
    columns: [
      { title: "Site", kind: "name", cell: site => link("site", site.name) },
      { title: "Has", cell: site => site.has },
      { title: "Reason", kind: "text", cell: reason },
    ],
  });
}

/**
 * A hold outlasts its release, and stays when its site follows another selector.
 * @param {Api.ReleaseDestination} destination @param {View} view
 */
function heldTable(destination, view) {
  const { held_sites: held = [], sites, path } = destination;
  return table({
    rows: held.filter(name => !sites.some(site => site.name === name) && view.matches(name, path, "held")),
    key: name => name,
    columns: [
      { title: "Site", kind: "name", cell: name => link("site", name) },
      { title: "Actions", kind: "actions", cell: name => actionButtons(view, holdActions(destination, { name, held: true })) },
    ],
  });
}

/** @param {Api.ReleaseSite} site @param {Api.Order} order */
function loadingProgress(site, order) {
  const part = site.state === "loading" && order.receivers.find(({ name }) => name === site.name);
  return part && element("div", progress(part.bytes_done / Math.max(1, order.bytes_total)), ` at ${rate(part.rate_bytes_per_s)}`);
}

/** @param {Api.ReleaseSite} site */
function reason(site) {
  return [
    clauses(
      site.reason,
      site.held && !["held", "current"].includes(siteState(site)) && "an operator holds it on this tree",
      !site.reachable && site.state !== "absent" && "no heartbeat, so this is its last report"),
    site.hook_output && element("samp", site.hook_output),
    site.command && element("code", site.command),
  ];
}

/** @param {Api.ReleaseDestination} destination @param {View} view */
function history(destination, view) {
  // While there is a candidate, the history includes the stable release.
  /** @type {(release: Api.Release) => Content} */
  const outcome = release => release.order === destination.stable?.order ? badge("stable") : release.outcome && badge(release.outcome);
  const releases = table({
    rows: distinctHistory(destination),
    key: release => release.order,
    columns: [
      { title: "Release", kind: "name", cell: releaseTitle },
      { title: "Outcome", kind: "state", cell: outcome },
      { title: "Submitted", cell: release => [time(release.created_at), release.created_by && note(`by ${release.created_by}`)] },
      { title: "Details", kind: "text", cell: release => [ending(release), note(`from ${release.source}`)] },
      { title: "Actions", kind: "actions", cell: release => actionButtons(view, historyActions(destination, release, view.site)) },
    ],
  });
  return releases && element("div.history", element("h3", "History"), releases);
}

/**
 * Omits a release that a rollback to its own tree has superseded. Authors up to 0.5.0 record one for each abort.
 * @param {Api.ReleaseDestination} destination
 */
function distinctHistory(destination) {
  let successor = destination.stable;
  return destination.history.filter(release => {
    const isRestored = release.outcome === "superseded" && successor?.restores && release.digest && release.digest === successor.digest;
    if (wasStable(destination, release)) successor = release;
    return !isRestored;
  });
}
