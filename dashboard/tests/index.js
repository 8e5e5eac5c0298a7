// The browser tests, in order: they share one cluster, and the last one kills a master. `cargo xtask dashboard` runs them.

import { after, before } from "node:test";
import { setUp, tearDown } from "./world.js";
import "./pages.js";
import "./actions.js";
import "./changes.js";
import "./security.js";
import "./resilience.js";

before(setUp);
after(tearDown);
