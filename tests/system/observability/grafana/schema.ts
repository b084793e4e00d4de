// The type of a dashboard file, composed from Grafana's published schema.

import type * as grafana from "@grafana/schema";
import type * as stat from "@grafana/schema/dist/esm/raw/composable/stat/panelcfg/x/StatPanelCfg_types.gen";
import type * as timeline from "@grafana/schema/dist/esm/raw/composable/statetimeline/panelcfg/x/StateTimelinePanelCfg_types.gen";
import type * as table from "@grafana/schema/dist/esm/raw/composable/table/panelcfg/x/TablePanelCfg_types.gen";
import type * as series from "@grafana/schema/dist/esm/raw/composable/timeseries/panelcfg/x/TimeSeriesPanelCfg_types.gen";

/** T as stored in JSON: enums are their strings, and Grafana fills in missing fields. */
type Stored<T> = T extends string ? `${T}` : T extends object ? { [K in keyof T]?: Stored<T[K]> } : T;

/** The package has no type for Prometheus queries; these are the fields that we use. */
interface PrometheusQuery extends grafana.DataQuery {
  expr: string;
  legendFormat: string;
  format: "table";
  instant: boolean;
  range: boolean;
}

/** Grafana's overrides take any property. This type pairs each key of `Config` with its value. */
type Property<Config, Prefix extends string> = {
  [K in keyof Config & string]: { id: `${Prefix}${K}`; value: Config[K] };
}[keyof Config & string];

/** Grafana's `Panel` takes any options; this one takes those of its plugin. */
interface PluginPanel<Options, Custom>
  extends Omit<grafana.Panel, "type" | "options" | "fieldConfig" | "targets"> {
  options: Options;
  targets: PrometheusQuery[];
  fieldConfig: {
    defaults: Omit<grafana.FieldConfig, "custom"> & { custom: Custom };
    overrides: {
      matcher: grafana.MatcherConfig;
      properties: (Property<grafana.FieldConfig, ""> | Property<Custom, "custom.">)[];
    }[];
  };
}

type Panel =
  | ({ type: "row" } & Stored<grafana.RowPanel>)
  | ({ type: "stat" } & Stored<PluginPanel<stat.Options, never>>)
  | ({ type: "state-timeline" } & Stored<PluginPanel<timeline.Options, timeline.FieldConfig>>)
  | ({ type: "table" } & Stored<PluginPanel<table.Options, table.FieldConfig>>)
  | ({ type: "timeseries" } & Stored<PluginPanel<series.Options, series.FieldConfig>>);

export type Dashboard = Stored<Omit<grafana.Dashboard, "panels">> & { panels: Panel[] };
