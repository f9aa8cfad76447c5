// The filter: its input fields, and the rule by which it selects rows.
import { element, withAttributes } from "./dom.js";
import { labels } from "./format.js";

export function filterFields() {
  const attributes = { id: "filter", type: "search", "aria-label": "Filter", placeholder: "Filter by site, label or state" };
  return element("div.tools",
    withAttributes(attributes, element("input")),
    element("label", withAttributes({ id: "every-row", type: "checkbox" }, element("input")), "Show every row"));
}

export function clearFilter() {
  const filter = input("filter");
  if (filter) filter.value = "";
}

/**
 * A row must belong to the selected site, and it or its site's labels must contain every word of the filter.
 * @param {Snapshot} snapshot @param {Route} route @returns {Omit<View, "canAct">}
 */
export function filteredView({ fleet }, route) {
  const words = input("filter")?.value.toLowerCase().split(/\s+/).filter(Boolean) ?? [];
  const labelsBySite = new Map(fleet?.members.map(member => [member.name, labels(member)]));
  return {
    ...route,
    isNarrowed: Boolean(route.site || words.length),
    showsEveryRow: input("every-row")?.checked ?? false,
    matches(site, ...texts) {
      const text = [site, labelsBySite.get(site), ...texts].join(" ").toLowerCase();
      return (!route.site || site === route.site) && words.every(word => text.includes(word));
    },
  };
}

/** @param {string} id */
function input(id) {
  return /** @type {HTMLInputElement | null} */ (document.getElementById(id));
}
