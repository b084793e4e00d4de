// Answers the requests of other members.

import { checkType } from "./arguments.js";
import type { WorkerConnection } from "./connection.js";
import { EMNetChainError, Rejection } from "./error.js";
import type { NodeEventMap } from "./events.js";
import { type Data, snapshot } from "./payload.js";

type RequestEvent = NodeEventMap["request"];

/** Returns the answer, or throws a `Rejection`. */
export type RequestHandler = (request: RequestEvent) => Data | undefined | Promise<Data | undefined>;

/** @internal */
export function addAnswers(event: RequestEvent, connection: WorkerConnection): void {
  const id = { to: event.from, number: (event as RequestEvent & { number: string }).number };
  Object.assign(event, {
    async respond(data: Data = "") {
      await connection.call({ respond: id }, undefined, snapshot(data));
    },
    async reject(reason: string) {
      await connection.call({ respond: { ...id, reason: checkType("the reason", reason, "string").slice(0, 256) } });
    },
  });
}

/** @internal */
export async function serve(request: RequestEvent, handler: RequestHandler): Promise<void> {
  try {
    await request.respond(await handler(request));
  } catch (error) {
    // If the node has ended, the caller learns that. Another error's text may hold secrets.
    const isExpected = error instanceof Rejection || (error instanceof EMNetChainError && error.code === "ended");
    if (!isExpected) console.error(`emnetchain: onRequest has failed for ${request.from}:`, error);
    await request.reject(error instanceof Rejection ? error.message : "the handler has failed").catch(() => undefined);
  }
}
