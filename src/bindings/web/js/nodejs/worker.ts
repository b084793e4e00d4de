// The worker's entry in Node.js.

import "./worker-globals.js";
import "../worker.js";
