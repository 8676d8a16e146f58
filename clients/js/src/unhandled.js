// Counts the messages that a drain leaves unhandled.

import { ParleyError } from "./errors.js";

/**
 * The messages left unhandled when a drain's grace period expires. Only messages whose senders are not notified
 * count.
 */
export class Unhandled {
  lost = 0;
  kept = 0; // kept by the agent for the next listener
  isComplete = false; // the agent has reported its own count
  /** @type {Set<number | undefined>} */
  lanes = new Set(); // the lanes whose first unanswered message has been counted

  /**
   * Returns whether the agent takes back and counts the next discarded message, as it does for all but a lane's first.
   * @param {number | undefined} lane
   */
  isTakenBack(lane) {
    const isFollower = lane !== undefined && this.lanes.has(lane);
    this.lanes.add(lane);
    return isFollower;
  }

  /** @param {string} name */
  error(name) {
    const total = this.lost + this.kept;
    if (total === 0) return undefined;
    const count = this.isComplete ? total : `at least ${total}`;
    const fates = this.kept > 0 ? `${this.lost} lost, ${this.kept} kept for a minute for the next listener` : "lost";
    return new ParleyError("lagged", `${name} was stopped with ${count} of its messages unhandled (${fates}); increase grace to give them time`);
  }
}
