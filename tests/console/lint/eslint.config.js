import js from "@eslint/js";

// TypeScript, which knows the browser's globals, reports undefined names.
export default [js.configs.recommended, { languageOptions: { sourceType: "script" }, rules: { "no-undef": "off" } }];
