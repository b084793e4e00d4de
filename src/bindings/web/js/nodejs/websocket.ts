// A plain WebSocket of the current thread, with the reason for a failed handshake.

import { subscribe, unsubscribe } from "node:diagnostics_channel";
import http from "node:http";

import { describe } from "../error.js";
import { ABNORMAL_CLOSURE, POLICY_VIOLATION } from "../sockets.js";

/** Reading it also makes Node.js install its global dispatcher, which settings.ts examines. */
const WebSocket: typeof http.WebSocket = http.WebSocket;

export type PlainSocket = InstanceType<typeof WebSocket>;

/** The `error` event of a WebSocket has no reason, but this channel does. */
const REQUEST_ERRORS = "undici:request:error";

interface RequestError {
  request: { origin: string | URL; upgrade: string | null };
  error: NodeJS.ErrnoException;
}

/** The codes with which OpenSSL reports a certificate of an unknown CA. */
const UNKNOWN_CA = /SELF_SIGNED_CERT|UNABLE_TO_GET_ISSUER_CERT|UNABLE_TO_VERIFY_LEAF_SIGNATURE/;

/** An error as plain data, because an `Error` loses its `code` between threads. */
export interface DialFailure {
  message: string;
  code: string | undefined;
}

export type SocketEvent =
  | { type: "open" }
  | { type: "message"; data: ArrayBuffer }
  | { type: "close"; code: number; reason: string; failure?: DialFailure };

function failedHandshake(error: NodeJS.ErrnoException): SocketEvent {
  // A name with several addresses gives an error for each, and no message of its own.
  const message = error instanceof AggregateError ? error.errors.map(describe).join(", ") : describe(error).trim();
  const failure = { message, code: error.code };
  if (error.code === "ERR_ACCESS_DENIED") {
    const reason = "this process has no permission to use the network; start Node.js with --allow-net";
    return { type: "close", code: POLICY_VIOLATION, reason, failure };
  }
  const reason = UNKNOWN_CA.test(error.code ?? "")
    ? `its certificate is not trusted (${message}); to trust a private CA, name its certificate's file in NODE_EXTRA_CA_CERTS`
    : message;
  return { type: "close", code: ABNORMAL_CLOSURE, reason, failure };
}

/** `report` gets `close` last, whether or not the handshake succeeds. */
export function openPlainSocket(url: string, report: (event: SocketEvent) => void): PlainSocket {
  const { origin } = new URL(url.replace(/^ws/, "http"));
  let failed: SocketEvent | undefined;
  const noteError = (message: unknown): void => {
    const { request, error } = message as RequestError;
    // A DOMException only says that another handshake with that server was given up.
    if (request.upgrade && String(request.origin) === origin && !(error instanceof DOMException)) {
      failed = failedHandshake(error);
    }
  };
  // Before the socket exists, because its constructor may already fail the request.
  subscribe(REQUEST_ERRORS, noteError);
  const socket = new WebSocket(url);
  socket.binaryType = "arraybuffer";
  socket.onopen = () => {
    unsubscribe(REQUEST_ERRORS, noteError);
    failed = undefined;
    report({ type: "open" });
  };
  socket.onmessage = ({ data }) => report({ type: "message", data: data as ArrayBuffer });
  socket.onclose = ({ code, reason }) => {
    unsubscribe(REQUEST_ERRORS, noteError);
    report(failed ?? { type: "close", code, reason });
  };
  return socket;
}
