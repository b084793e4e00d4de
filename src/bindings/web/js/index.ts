// The package's interface. README.md is its manual.

export { EMNetChainError, Rejection } from "./error.js";
export type * from "./events.js";
export { join, type JoinOptions } from "./join.js";
export type { CallOptions, Node } from "./node.js";
export type { RequestHandler } from "./requests.js";
export type { Data } from "./payload.js";
