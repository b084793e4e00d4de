// Checks dashboards with Grafana's own libraries: node dashboards.test.cjs DIRECTORY

const assert = require("node:assert/strict");
const { spawnSync } = require("node:child_process");
const fs = require("node:fs");
const path = require("node:path");
const { test } = require("node:test");

// @grafana/data is written for a browser. Its dependency react-use is loaded first, because with a
// `window` it would need a `document` too.
require("react-use");
globalThis.window = new EventTarget();
const grafana = require("@grafana/data");

const directory = process.argv[2];
const read = (name) => fs.readFileSync(path.join(directory, name), "utf8");
const names = fs.readdirSync(directory);
const panels = names.flatMap((name) => JSON.parse(read(name)).panels);

/** Compiles each JSON text as a literal of the schema's type; returns the errors of each. */
function schemaErrors(texts) {
  const files = texts.map((text, index) => {
    const file = path.join(__dirname, `dashboard-${index}.ts`);
    fs.writeFileSync(file, `export const dashboard: import("./schema").Dashboard = ${text}`);
    return file;
  });
  const tsc = path.join(__dirname, "node_modules/.bin/tsc");
  const flags = ["--ignoreConfig", "--noEmit", "--strict", "--skipLibCheck", "--lib", "es2020", "--pretty", "false"];
  const { stdout, stderr } = spawnSync(tsc, [...flags, ...files], { cwd: __dirname, encoding: "utf8" });
  // Further lines of an error are indented.
  const errors = (stdout + stderr).split(/\n(?! )/).filter(Boolean);
  // An import that is not found would make its types accept anything.
  assert.deepEqual(errors.filter((error) => !error.startsWith("dashboard-")), []);
  return files.map((file) => errors.filter((error) => error.startsWith(path.basename(file))));
}

/** Returns whether Grafana paints a tile red when its query returns these frames. */
function isRed({ fieldConfig, options }, data) {
  const theme = grafana.createTheme();
  const [{ display }] = grafana.getFieldDisplayValues({
    data,
    fieldConfig,
    theme,
    reduceOptions: options.reduceOptions,
    replaceVariables: (text) => text,
  });
  return options.colorMode === "background" && display.color === theme.visualization.getColorByName("red");
}

test("every dashboard matches the schema", () => {
  const errors = schemaErrors(names.map(read));
  assert.deepEqual(names.flatMap((name, index) => errors[index].map((error) => `${name}, ${error}`)), []);
});

test("the schema check finds planted faults", () => {
  const faults = [
    ['"editable"', '"editible"'],
    ['"type": "query"', '"type": "querry"'],
    ['"type": "stat"', '"type": "stats"'],
    ['"h": 4', '"h": "4"'],
    ['"colorMode": "background"', '"colorMode": "backdrop"'],
    ['"graphMode": "none"', '"rowHeight": 1'],
    ['"mode": "absolute"', '"mode": "fixed"'],
    ['"match": "null+nan"', '"match": "missing"'],
    ['"lineWidth"', '"linewidth"'],
    ['"showValue": "never"', '"showValue": false'],
    ['"instant": true', '"instant": "true"'],
  ];
  const errors = schemaErrors(faults.map(([right, wrong]) => read("overview.json").replace(right, wrong)));
  assert.deepEqual(faults.filter((_, index) => errors[index].length === 0), []);
});

test("Grafana knows every unit and reducer", () => {
  const units = grafana.getValueFormatterIndex();
  for (const { title, fieldConfig, options } of panels) {
    assert.ok((fieldConfig?.defaults.unit ?? "none") in units, title);
    for (const reducer of options?.reduceOptions?.calcs ?? []) {
      assert.ok(grafana.fieldReducers.getIfExists(reducer), title);
    }
  }
});

test("every tile is red without data", () => {
  for (const tile of panels.filter(({ type }) => type === "stat")) {
    assert.ok(isRed(tile, []) && isRed(tile, [{ fields: [], length: 0 }]), tile.title);
  }
});

test("the colour check finds a tile without its mapping", () => {
  const tile = structuredClone(panels.find(({ title }) => title === "Broken links"));
  delete tile.fieldConfig.defaults.mappings;
  assert.ok(!isRed(tile, []));
});
