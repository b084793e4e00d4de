// watcher.js plain|recipe URL TOKEN: prints the name of each room that gets a state.
import { EventSource } from "eventsource";
import { watch } from "./recipe.js"; // the test copies it from the manual

const [kind, url, token] = process.argv.slice(2);
const print = ({ event, chain }) => ["reset", "state"].includes(event) && console.log(`${event} ${chain};`);

if (kind === "recipe") {
  watch(url, () => token, print);
} else {
  // Nothing is added to the standard's behaviour but the token.
  const source = new EventSource(`${url}/api/v1/watch`, {
    fetch: (to, init) => fetch(to, { ...init, headers: { ...init.headers, Authorization: `Bearer ${token}` } }),
  });
  source.onerror = (error) => console.log(`error in state ${source.readyState}: ${error.message}`);
  for (const name of ["reset", "state"]) source.addEventListener(name, (event) => print(JSON.parse(event.data)));
  process.stdin.resume(); // keeps the process running, as a back end's own server would
}
