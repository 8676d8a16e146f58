// A user's CommonJS program, which tsc checks against the types of the installed package.

import { ErrorCode, Message, TimeoutError, connect } from "parley-mesh";

export const message: Message = new Message({ item: "tea" }, { sender: "shop" });
// @ts-expect-error: there is no such code.
export const code: ErrorCode = "time_out";

connect().catch((e: unknown) => {
  // @ts-expect-error: that is the code of another class.
  if (e instanceof TimeoutError && e.code === "busy") console.log(e.outcome);
});
