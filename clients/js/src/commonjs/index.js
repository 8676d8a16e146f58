// The entry point for require. Only the classes must load synchronously, so connect imports the rest.

"use strict";

const errors = require("./errors.js");
const { Message } = require("./message.js");

/** @type {typeof import("./index.js").connect} */
async function connect(options) {
  const client = await import("../node.js");
  return await client.connect(options);
}

module.exports = { ...errors, Message, connect };
