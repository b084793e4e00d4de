// A member in a page or in Node.js, where `join` is a global. member.py has these functions too.

globalThis.enter = async (url, greets, size) => {
  const began = Date.now();
  const node = await globalThis.join(url);
  const arrival = Promise.withResolvers();
  globalThis.heard = () => arrival.promise;
  node.addEventListener("message", ({ key }) => key && arrival.resolve(Date.now()));
  node.addEventListener("joined", ({ member }) => greets && member.id !== node.id && node.sendTo(member.id, "hello"));
  if (size) await node.broadcast(new Uint8Array(size));
  return began;
};
