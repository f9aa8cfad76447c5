// The types that the page's modules share. `cargo xtask test --page` generates the namespace `Api` from
// docs/openapi.json, so a change of the API that breaks the page fails the type check.

/** A child of an element. Strings and numbers become text, and the empty values are skipped. */
type Content = Node | string | number | false | null | undefined | Content[];

type Tone = "bad" | "warning" | "good" | "active" | "neutral";

/** The response of `/page/caller`. */
interface Caller {
  name: string;
  /** Null for an account of the node's host that has no role. */
  role: Api.Role | null;
}

/** The result of one refresh. An optional field is loaded only for the tabs that show it. */
interface Snapshot {
  caller: Caller;
  status: Api.Status;
  health: Api.Health;
  /** Null outside a cluster. */
  fleet: Api.FleetView | null;
  /** Why a member cannot report on its cluster. */
  fleetProblem: Api.Problem | null;
  datasets: Api.DatasetList | null;
  /** The recent transfers that have failed in whole or in part, and have not succeeded since. */
  failedTransfers?: Api.Transfer[];
  schedules?: Api.ScheduleList | null;
  transfers?: Api.Transfer[];
  incoming?: Api.IncomingList | null;
  rates?: Api.RateHistory;
  day?: Api.PerformanceHistory | null;
  peers?: Api.PeerList;
  events?: Api.EventList;
  config?: Api.ConfigDocument | null;
  /** The order that the address selects. */
  order?: Api.Order | null;
}

/** What the address selects: `#tab=NAME`, `#site=NAME` or `#order=ID`. */
interface Route {
  tab: string;
  site: string | null;
  order: string | null;
}

/** What the user has chosen to see, and may do. */
interface View extends Route {
  canAct: boolean;
  /** Whether the filter or a selected site hides rows. */
  isNarrowed: boolean;
  showsEveryRow: boolean;
  /** Whether to show a row about this site that has these texts. */
  matches(site: string, ...texts: unknown[]): boolean;
}

/** A change, with the texts of its confirmation. */
interface Action {
  /** The text of the buttons that offer and confirm it. */
  label: string;
  question: string;
  /** What it does, unless it has a `command`. */
  description?: Content;
  /** The request about a release, whose effect the node describes. */
  command?: Api.ReleaseCommand;
  isDestructive?: boolean;
  /** Sends the request, and describes its result. `token` identifies the effect that the user has confirmed. */
  perform(token?: string): Promise<Content>;
}

interface Column<Row> {
  title: string;
  cell(row: Row): Content;
  kind?: "name" | "state" | "number" | "text" | "actions";
}

interface Table<Row> {
  rows: Row[];
  /** Identifies a row from one refresh to the next. */
  key(row: Row): string | number;
  columns: Column<Row>[];
  rowsMax?: number;
  /** The number of further rows that the node has not sent. */
  omitted?: number;
}
