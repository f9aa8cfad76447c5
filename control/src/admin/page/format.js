// Turns sizes, times and names into the text that the `dwcp` command uses for them.

const UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
const NAMES_MAX = 8;

/** @param {number} count */
export function bytes(count) {
  const power = Math.min(UNITS.length - 1, Math.floor(Math.log2(Math.max(1, count)) / 10));
  const value = count / 1024 ** power;
  return `${power && value < 100 ? value.toPrecision(3) : Math.round(value)} ${UNITS[power]}`;
}

/** @param {number} bytesPerSecond */
export function rate(bytesPerSecond) {
  return `${bytes(bytesPerSecond)}/s`;
}

/** @param {number} exactSeconds */
export function duration(exactSeconds) {
  const seconds = Math.max(0, Math.round(exactSeconds));
  const minutes = Math.floor(seconds / 60);
  const hours = Math.floor(minutes / 60);
  if (!minutes) return `${seconds} s`;
  if (!hours) return `${minutes} m ${seconds % 60} s`;
  if (hours < 24) return `${hours} h ${minutes % 60} m`;
  return `${Math.floor(hours / 24)} d ${hours % 24} h`;
}

/** @param {string} from @param {string} to */
export function between(from, to) {
  return duration((Date.parse(to) - Date.parse(from)) / 1000);
}

/** @param {string} timestamp In RFC 3339 and UTC, like all times of the API. */
export function time(timestamp) {
  return `${timestamp.slice(0, 10)} ${timestamp.slice(11, 19)} UTC`;
}

/** @param {string} deadline @param {string} now */
export function due(deadline, now) {
  const isOverdue = Date.parse(deadline) < Date.parse(now);
  return isOverdue ? `${between(deadline, now)} overdue` : `due in ${between(now, deadline)}`;
}

/** @param {string} name A name from JSON, such as `hook_failed`. */
export function spaced(name) {
  return name.replaceAll("_", " ");
}

/** @param {number} count @param {string} noun */
export function counted(count, noun) {
  return `${count} ${noun}${count === 1 ? "" : "s"}`;
}

/** @param {string[]} all */
export function names(all) {
  const listed = all.slice(0, NAMES_MAX).join(", ");
  return all.length > NAMES_MAX ? `${listed} and ${all.length - NAMES_MAX} more` : listed;
}

/**
 * Joins the parts that are not empty.
 * @param {unknown[]} parts
 */
export function clauses(...parts) {
  return parts.filter(Boolean).join("; ");
}

/** @param {Api.PathText | undefined} text */
export function path(text) {
  return typeof text === "object" ? "(non-UTF-8 name)" : text ?? "";
}

/**
 * The name of a release, as in a site's `has`.
 * @param {Api.Release} release
 */
export function releaseName(release) {
  return release.name ?? release.digest?.slice(0, 12) ?? `order ${release.restores ?? release.order}`;
}

/** @param {Api.ReleaseDestination} destination */
export function destinationName(destination) {
  return destination.selector ? `${destination.path} for ${destination.selector}` : destination.path;
}

/** @param {Api.FleetMember} member */
export function labels(member) {
  const pairs = Object.entries(member.labels).map(label => label.join("="));
  if (member.region) pairs.push(`region=${member.region}`);
  if (member.site !== member.name) pairs.push(`site=${member.site}`);
  return pairs.join(" ");
}
