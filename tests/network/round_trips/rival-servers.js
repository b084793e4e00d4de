// The servers of rivals.js. With the paths of a certificate and its key as arguments, both use TLS.

import { once } from "node:events";
import { readFileSync } from "node:fs";
import http from "node:http";
import https from "node:https";

import { PeerServer } from "peer";
import { WebSocketServer } from "ws";

const [cert, key] = process.argv.slice(2).map((path) => readFileSync(path));
const ssl = cert && { cert, key };

const server = ssl ? https.createServer(ssl) : http.createServer();
const rooms = new WebSocketServer({ server });
rooms.on("connection", (socket, { url }) => {
  socket.room = url;
  const tellOthers = (data, binary) => {
    for (const other of rooms.clients) if (other !== socket && other.room === url) other.send(data, { binary });
  };
  tellOthers("joined", false);
  socket.on("message", tellOthers);
});
await once(server.listen(9001), "listening");

PeerServer({ port: 9000, ssl }, () => console.log("both listen"));
