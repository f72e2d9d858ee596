import js from "@eslint/js";
import globals from "globals";

export default [
  js.configs.recommended,
  { files: ["tests/**", "examples/**", "benches/**", "**/typescript/*"], languageOptions: { globals: { ...globals.node, ...globals.browser } } },
  {
    // The scripts of the page share one scope. The type checker finds names that are missing.
    files: ["actors/**"],
    ignores: ["**/typescript/*"],
    languageOptions: { sourceType: "script" },
    rules: { "no-undef": "off", "no-unused-vars": ["error", { vars: "local" }] },
  },
];
