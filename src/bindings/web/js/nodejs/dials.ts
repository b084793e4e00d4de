// The calling thread's part in each WebSocket of the worker. It reports its settings, and holds the
// socket itself if the worker cannot adopt them.
//
// Holding every socket here would be simpler, but a blocked thread would then stop the heartbeats
// and lose its membership. Nor can this thread dial and hand over: Node.js transfers no TLS socket.

import type { MessagePort } from "node:worker_threads";

import type { Bytes } from "../payload.js";
import { readSettings, type Settings } from "./settings.js";
import { type DialFailure, openPlainSocket, type PlainSocket, type SocketEvent } from "./websocket.js";

/** A WebSocket has no event for a buffer that has drained, so it is polled. */
const DRAIN_POLL_MS = 2;

/** The worker is about to dial. Closing the port closes a socket of the calling thread. */
export interface DialRequest {
  type: "dial";
  port: MessagePort;
}

export type ToCaller =
  | { type: "open"; url: string }
  | { type: "send"; bytes: Bytes }
  | { type: "closed"; failure: DialFailure | undefined };

export type FromCaller = { type: "settings"; settings: Settings } | { type: "written"; bytes: number } | SocketEvent;

/** `closed` learns of the socket's end in either thread, and why its handshake has failed if it has. */
export function serveDial(port: MessagePort, closed: (failure?: DialFailure) => void): void {
  const post = (message: FromCaller): void => port.postMessage(message);
  let socket: PlainSocket | undefined;
  /** The bytes that the socket was given, and that the worker still counts as unsent. */
  let unreported = 0;

  const reportWritten = (): void => {
    if (!socket || socket.readyState !== socket.OPEN) return;
    if (unreported > socket.bufferedAmount) post({ type: "written", bytes: unreported - socket.bufferedAmount });
    unreported = socket.bufferedAmount;
    if (unreported > 0) setTimeout(reportWritten, DRAIN_POLL_MS).unref();
  };

  port.on("message", (message: ToCaller) => {
    switch (message.type) {
      case "open":
        socket = openPlainSocket(message.url, (event) => {
          if (event.type === "close") closed(event.failure);
          post(event);
        });
        // The worker keeps the process alive. A socket whose server hangs must not do so after it.
        process.unref(socket);
        break;
      case "send":
        if (unreported === 0) setImmediate(reportWritten);
        unreported += message.bytes.length;
        socket?.send(message.bytes);
        break;
      case "closed":
        closed(message.failure);
        break;
    }
  });
  port.once("close", () => socket?.close());
  post({ type: "settings", settings: readSettings() });
}
