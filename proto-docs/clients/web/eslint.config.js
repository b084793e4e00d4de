import js from "@eslint/js";
import { defineConfig } from "eslint/config";
import globals from "globals";
import typescript from "typescript-eslint";

export default defineConfig(
  { ignores: ["**/dist", "**/js/engine"] },
  js.configs.recommended,
  { languageOptions: { globals: globals.browser } },
  { files: ["**/{bundle,keeper,order-functions,rival-servers,serve-demo,write-glue}.js", "**/test/{browser,nodejs-figures,webkit}.js"], languageOptions: { globals: globals.node } },
  {
    files: ["src/bindings/web/js/**/*.ts"],
    extends: [typescript.configs.strictTypeChecked],
    languageOptions: { parserOptions: { project: "./tsconfig.json", tsconfigRootDir: import.meta.dirname } },
    rules: { "@typescript-eslint/no-confusing-void-expression": ["error", { ignoreArrowShorthand: true }] },
  },
  {
    files: ["**/test/*.ts"],
    extends: [typescript.configs.strict],
  },
);
