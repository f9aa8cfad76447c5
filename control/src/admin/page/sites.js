// The members with their uplinks, and the pools and data sets that they store.
import { element } from "./dom.js";
import { bytes, clauses, duration, labels, rate } from "./format.js";
import { releasesBySite, siteState, toneOf } from "./states.js";
import { badge, card, facts, link, meter, progress, rowLimit, siteBadge, table } from "./widgets.js";

/** @typedef {{member: Api.FleetMember, releases: {path: string, site: Api.ReleaseSite}[]}} Row */

/** @param {Api.FleetView} fleet @param {View} view */
export function siteSummary(fleet, view) {
  const member = fleet.members.find(({ name }) => name === view.site);
  return member && card("member", "Member", facts({
    "DWCP version": member.version ?? "not reported",
    "Last heartbeat": typeof member.age_s === "number" ? `${duration(member.age_s)} ago` : "never",
    "Labels": labels(member),
  }));
}

/** @param {Api.FleetView} fleet @param {View} view @param {number} usualRows */
export function uplinks(fleet, view, usualRows) {
  const bySite = releasesBySite(fleet);
  const rows = fleet.members
    .map(member => ({ member, releases: bySite.get(member.name) ?? [] }))
    .filter(row =>
      view.matches(row.member.name, row.member.version, ...statesOf(row), ...row.releases.map(({ site }) => site.has), warnings(row)));
  rows.sort((first, second) => urgency(second) - urgency(first));
  return card("uplinks", "Sites and uplinks", table({
    rows,
    key: row => row.member.name,
    rowsMax: rowLimit(view, usualRows),
    columns: [
      { title: "Site", kind: "name", cell: ({ member }) => link("site", member.name) },
      { title: "State", kind: "state", cell: stateCell },
      { title: "DWCP", cell: ({ member }) => member.version },
      { title: "Uplink", cell: ({ member }) => usage(member.uplink, member.traffic?.send_rate_bytes_per_s) },
      { title: "Downlink", cell: ({ member }) => usage(member.downlink, member.traffic?.receive_rate_bytes_per_s) },
      { title: "Incoming", kind: "number", cell: ({ member }) => member.traffic?.incoming_active || null },
      { title: "Notes", kind: "text", cell: row => [warnings(row) && element("div.toned.warning", warnings(row)), labels(row.member)] },
    ],
  }));
}

/** @param {Row} row */
function statesOf({ member, releases }) {
  return releases.length ? releases.map(({ site }) => siteState(site)) : [member.state];
}

/**
 * This table is about links, so a standby uplink is first.
 * @param {Row} row
 */
function urgency(row) {
  if (row.member.standby_uplink) return 2;
  return Number(Boolean(warnings(row)) || statesOf(row).some(state => ["bad", "warning"].includes(toneOf(state))));
}

/**
 * A site with a release has the state that its destination shows. A node whose hook has failed still reports that it is
 * healthy, so its health is only a note.
 * @param {Row} row
 */
function stateCell({ member, releases }) {
  if (!releases.length) return badge(member.state);
  return releases.map(({ path, site }) => element("div", siteBadge(site), releases.length > 1 && element("small", ` ${path}`)));
}

/** @param {Row} row */
function warnings({ member, releases }) {
  const silence = typeof member.age_s === "number" ? `no heartbeat for ${duration(member.age_s)}` : "never seen";
  return clauses(
    member.standby_uplink && `on standby uplink ${member.standby_uplink}`,
    member.state === "unreachable" && silence,
    releases.length && ["unhealthy", "degraded"].includes(member.state) && "its health checks fail");
}

/** @param {Api.LinkCapacity} direction @param {number | undefined} current */
function usage(direction, current) {
  const measured = direction.bytes_per_s ?? Infinity;
  const capacity = Math.min(measured, direction.limit_bytes_per_s ?? Infinity);
  if (capacity === Infinity) return [current !== undefined && `${rate(current)} `, element("small", "capacity not measured")];
  const lowerBound = direction.lower_bound ? "≥ " : "";
  const text = (capacity < measured ? "≤ " : lowerBound) + rate(capacity);
  if (current === undefined) return element("small", `capacity ${text}`);
  return element("span.progress", meter(current / Math.max(1, capacity)), rate(current), element("small", `of ${text}`));
}

/** @param {Api.FleetView} fleet @param {View} view */
export function pools(fleet, view) {
  return card("pools", "Pools", table({
    rows: fleet.pools.filter(pool => view.matches(pool.member, pool.state)),
    key: pool => pool.member,
    rowsMax: rowLimit(view, 20),
    columns: [
      { title: "Member", kind: "name", cell: pool => link("site", pool.member) },
      { title: "Pool", kind: "state", cell: pool => pool.state === "unreachable" ? "no heartbeat" : badge(pool.state) },
      { title: "Fill", cell: pool => pool.size_bytes ? progress(pool.fill) : null },
      { title: "Used", kind: "number", cell: pool => bytes(pool.used_bytes) },
      { title: "Size", kind: "number", cell: pool => pool.size_bytes ? bytes(pool.size_bytes) : null },
      { title: "Copies", kind: "number", cell: pool => pool.copies },
    ],
  }));
}

/** @param {Api.DatasetList} list The data sets that lack copies are first. @param {View} view */
export function datasets(list, view) {
  /** @type {(set: Api.Dataset) => string} */
  const holders = set => set.copies.map(copy => copy.member).join(", ");
  return card("datasets", "Data sets", table({
    rows: list.datasets.filter(set => view.matches("", set.name, set.state, holders(set))),
    key: set => set.name,
    rowsMax: rowLimit(view, 20),
    omitted: list.omitted,
    columns: [
      { title: "Name", kind: "name", cell: set => set.name },
      { title: "State", kind: "state", cell: set => badge(set.state) },
      { title: "Size", kind: "number", cell: set => bytes(set.bytes) },
      { title: "Copies", kind: "number", cell: set => `${set.copies_wanted - set.copies_missing} of ${set.copies_wanted}` },
      { title: "Holders", kind: "text", cell: holders },
    ],
  }));
}
