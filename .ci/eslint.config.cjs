// ESLint's recommended rules, for programs that run on Node.js and for the dashboard's modules.

const { configs } = require("@eslint/js");

const names = ["Buffer", "URL", "clearTimeout", "console", "process", "setTimeout"];
const globals = Object.fromEntries(names.map((name) => [name, "readonly"]));

module.exports = [
  configs.recommended,
  { languageOptions: { sourceType: "commonjs", globals } },
  // tsc knows the browser's globals, and reports unknown names there.
  { files: ["pd/src/page/*.js"], languageOptions: { sourceType: "module" }, rules: { "no-undef": "off" } },
];
