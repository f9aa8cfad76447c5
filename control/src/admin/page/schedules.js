// The tables and banners of this node's schedules, and of those that peers run towards it.
import { element, keyed } from "./dom.js";
import { between, bytes, counted, time } from "./format.js";
import { badge, card, rowLimit, table } from "./widgets.js";

const DETAILS_MAX = 5;

/** @param {Snapshot} snapshot @param {View} view */
export function scheduleCards({ schedules: list }, view) {
  return list && [
    card("schedules", "Schedules", ownTable(list.schedules, view)),
    card("incoming-schedules", "Schedules of peers", incomingTable(list.incoming, view)),
  ];
}

/** @param {Snapshot} snapshot @returns {Generator<import("./attention.js").Finding>} */
export function* scheduleFindings({ schedules: list }) {
  if (!list) return;
  const { schedules, incoming } = list;
  /** @type {(name: string, at: string | null | undefined) => string} */
  const since = (name, at) => `${name}: ${at ? `the last success was at ${time(at)}` : "no run has succeeded"}`;
  const troubles = {
    Overdue: [
      ...schedules.filter(own => own.overdue).map(own => since(own.name, own.last_success?.finished_at)),
      ...incoming.filter(other => other.overdue).map(other => since(`${other.name} of ${other.peer}`, other.last_success_at)),
    ],
    Failed: schedules.filter(errorOf).map(own => `${own.name}: ${errorOf(own)}`),
  };
  for (const [word, lines] of Object.entries(troubles)) {
    if (!lines.length) continue;
    const detail = lines.slice(0, DETAILS_MAX).map(line => keyed(line, element("p", line)));
    yield { key: `schedules ${word}`, tone: "bad", title: `${word}: ${counted(lines.length, "schedule")}`, detail };
  }
}

/** @param {Api.Schedule[]} schedules @param {View} view */
function ownTable(schedules, view) {
  const hasTrouble = (/** @type {Api.Schedule} */ own) => Number(own.overdue || Boolean(errorOf(own)));
  const rows = schedules.filter(own => view.matches(own.name, own.destination, ...states(own), errorOf(own)));
  return table({
    rows: rows.sort((first, second) => hasTrouble(second) - hasTrouble(first)),
    key: own => own.name,
    rowsMax: rowLimit(view, 20),
    columns: [
      { title: "Schedule", kind: "name", cell: own => own.name },
      { title: "State", kind: "state", cell: own => states(own).map(state => [badge(state), " "]) },
      { title: "Last success", cell: ({ last_success: run }) => run?.finished_at ? time(run.finished_at) : "never" },
      { title: "Took", kind: "number", cell: ({ last_success: run }) => run?.finished_at && between(run.started_at, run.finished_at) },
      { title: "On the wire", kind: "number", cell: ({ last_success: run }) => run && bytes(run.bytes_wire) },
      { title: "Next run", cell: own => !own.paused && time(own.next_run_at) },
      { title: "Destination", kind: "text", cell: own => [own.destination, errorOf(own) && element("div.toned.bad", errorOf(own))] },
    ],
  });
}

/** @param {Api.IncomingSchedule[]} schedules @param {View} view */
function incomingTable(schedules, view) {
  const rows = schedules.filter(other => view.matches(other.peer, other.name, other.destination, incomingState(other)));
  return table({
    rows: rows.sort((first, second) => Number(second.overdue) - Number(first.overdue)),
    key: other => `${other.peer}:${other.name}`,
    rowsMax: rowLimit(view, 20),
    columns: [
      { title: "Schedule", kind: "name", cell: other => `${other.peer}:${other.name}` },
      { title: "State", kind: "state", cell: other => badge(incomingState(other)) },
      { title: "Last success", cell: other => other.last_success_at ? time(other.last_success_at) : "never" },
      { title: "Overdue from", cell: other => time(other.overdue_at) },
      { title: "Destination", kind: "text", cell: other => other.destination },
    ],
  });
}

/** @param {Api.IncomingSchedule} other */
function incomingState(other) {
  if (other.overdue) return "overdue";
  return other.last_success_at ? "done" : "new";
}

/**
 * The result of the last run, and whatever else applies.
 * @param {Api.Schedule} own
 */
function states(own) {
  const result = own.problem ? "invalid" : own.runs[0]?.state ?? "new";
  // A green badge beside `overdue` would reassure.
  const shown = own.overdue && !errorOf(own) ? [] : [result];
  return [...own.overdue ? ["overdue"] : [], ...shown, ...own.paused ? ["paused"] : [], ...own.running ? ["running"] : []];
}

/** @param {Api.Schedule} own */
function errorOf(own) {
  return own.problem ?? own.runs[0]?.error;
}
