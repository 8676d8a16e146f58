// The types for ES module imports. They are declared as CommonJS, because an ES module can import those, but not the
// reverse.

export * from "./commonjs/index.js";
