// The types for import. They are declared as CommonJS, since an ES module can import those, but not the reverse.

export * from "./commonjs/index.js";
