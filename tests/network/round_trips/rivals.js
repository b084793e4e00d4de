// The member of member.js, written for PeerJS and for a plain WebSocket room server.

/** The first member's id is the room's name. Both choose their ids, which saves PeerJS a request. */
globalThis.enterPeerJs = (url, greets, size, stun) => {
  const began = Date.now();
  const { protocol, hostname: host, port, pathname } = new URL(url);
  const room = pathname.slice(1);
  const arrival = Promise.withResolvers();
  globalThis.heard = () => arrival.promise;
  const talk = (connection, message) => {
    connection.on("open", () => connection.send(message));
    connection.on("data", () => arrival.resolve(Date.now()));
  };
  const options = { host, port, secure: protocol === "wss:", config: { iceServers: [{ urls: stun }] } };
  const peer = new globalThis.Peer(greets ? room : `${room}-newcomer`, options);
  peer.on("connection", (connection) => talk(connection, "hello"));
  if (!greets) peer.on("open", () => talk(peer.connect(room, { reliable: true }), new Uint8Array(size)));
  return began;
};

globalThis.enterWebSocket = (url, greets, size) => {
  const began = Date.now();
  const arrival = Promise.withResolvers();
  globalThis.heard = () => arrival.promise;
  const socket = new WebSocket(url);
  socket.onopen = () => greets || socket.send(new Uint8Array(size));
  socket.onmessage = ({ data }) => (data === "joined" ? socket.send("hello") : arrival.resolve(Date.now()));
  return began;
};
