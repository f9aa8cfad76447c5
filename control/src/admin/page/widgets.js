// The building blocks of all sections: cards, tables, badges, meters, links and buttons.
import { element, keyed, withAttributes } from "./dom.js";
import { names, spaced, time } from "./format.js";
import { siteState, toneOf } from "./states.js";

/**
 * A section with a title. It is omitted if it has no content.
 * @param {string} id @param {string} title @param {Content} content
 */
export function card(id, title, content) {
  return content && withAttributes({ id }, element("section.card", element("h2", title), content));
}

/**
 * A table, or null if it has no rows. Columns without content are omitted. On a narrow screen each row becomes a block,
 * so each cell carries its column's title.
 * @template Row
 * @param {Table<Row>} description
 */
export function table({ rows, key, columns, rowsMax = Infinity, omitted = 0 }) {
  if (!rows.length) return null;
  const shown = rows.slice(0, rowsMax);
  const rendered = columns.map(({ title, kind = "value", cell }) => ({
    head: keyed(title, element(`th.${kind}`, title)),
    cells: shown.map(row => keyed(title, element(`td.${kind}`, cell(row)))),
  }));
  const filled = rendered.filter(column => column.cells.some(cell => cell.hasChildNodes()));
  const head = element("thead", element("tr", filled.map(column => column.head)));
  const body = shown.map((row, index) => keyed(key(row), element("tr", filled.map(column => column.cells[index]))));
  const hidden = rows.length - shown.length;
  return element("div.table",
    element("table", head, element("tbody", body)),
    hidden > 0 && note(`${hidden} more: use the filter, or show every row.`),
    omitted > 0 && note(`The node has omitted ${omitted} more.`));
}

/** @param {View} view @param {number} usual */
export function rowLimit(view, usual) {
  if (view.showsEveryRow) return Infinity;
  if (view.order) return 100;
  // The first letters of a search match most sites, and laying out more rows would delay the next key.
  return view.isNarrowed ? Math.max(usual, 25) : usual;
}

/** @param {Content[]} content */
export function note(...content) {
  return element("p.note", content);
}

/** @param {string} state */
export function badge(state, tone = toneOf(spaced(state))) {
  return element(`span.badge.${tone}`, spaced(state));
}

/** @param {Api.ReleaseSite} site */
export function siteBadge(site) {
  // An unreachable site has the state that it last reported, which must not look like a confirmation.
  const isUnconfirmed = !site.reachable && site.state === "current";
  return isUnconfirmed ? badge(siteState(site), "neutral") : badge(siteState(site));
}

/**
 * Why a release has failed, and who has ended it.
 * @param {Api.Release} release
 */
export function ending({ failure, ended_by: actor }) {
  const place = failure?.sites.length ? ` at ${names(failure.sites)}` : "";
  return [
    failure && element("p", `Failed${place} on ${time(failure.at)}: ${failure.reason}`),
    failure?.hook_output && element("samp", failure.hook_output),
    actor && element("p", `Ended by ${actor}`),
  ];
}

/** @param {number} share From 0 to 1. */
export function meter(share) {
  return withAttributes({ value: share.toFixed(3) }, element("progress"));
}

/** @param {number} share From 0 to 1. */
export function progress(share) {
  return element("span.progress", meter(share), `${Math.floor(100 * Math.min(1, share))} %`);
}

/** @param {keyof Route} kind @param {string | number} id @param {Content} text */
export function link(kind, id, text = id) {
  return withAttributes({ href: `#${new URLSearchParams({ [kind]: String(id) })}` }, element("a", text));
}

/** @param {string} label @param {(event: MouseEvent) => void} onClick */
export function button(label, onClick) {
  const created = withAttributes({ type: "button" }, keyed(label, element("button", label)));
  created.onclick = onClick;
  return created;
}

/** @param {Record<string, Content>} values By their titles. */
export function facts(values) {
  const entries = Object.entries(values).filter(([, value]) => value || value === 0);
  return element("dl.facts",
    entries.map(([title, value]) => keyed(title, element("div", element("dt", title), element("dd", value)))));
}
