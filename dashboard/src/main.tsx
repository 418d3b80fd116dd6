import { render } from "preact";
import { redeemLaunchCode } from "./api/session";
import { App } from "./app";
import { applyTheme, storedTheme } from "./lib/theme";

applyTheme(storedTheme());
await redeemLaunchCode();
render(<App />, document.body);
