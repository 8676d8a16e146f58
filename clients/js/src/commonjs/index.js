// The entry point for require. Only the classes are needed at once; connect is asynchronous, so it can import the rest.

"use strict";

const errors = require("./errors.js");
const { Message } = require("./message.js");

/** @type {typeof import("./index.js").connect} */
async function connect(options) {
  const client = await import("../node.js");
  return await client.connect(options);
}

module.exports = { ...errors, Message, connect };
