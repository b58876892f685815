// ESLint's recommended rules, for programs that run on Node.js.

const { configs } = require("@eslint/js");

const names = ["Buffer", "URL", "clearTimeout", "console", "process", "setTimeout"];
const globals = Object.fromEntries(names.map((name) => [name, "readonly"]));

module.exports = [configs.recommended, { languageOptions: { sourceType: "commonjs", globals } }];
