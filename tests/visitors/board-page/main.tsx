// The page of tests/entities/board.rs, at /b/KEY. deploy.js generates ./entities, and builds it in the modes `first` and `second`.

import { createRoot } from "react-dom/client";
import { PATIENT, app } from "./app";
import { Board } from "./Board";

const name = decodeURIComponent(location.pathname.split("/")[2] ?? "lobby");

// The watches need no `await` here, because they keep their place behind this call.
app.boards(name).join({}, PATIENT);
createRoot(document.getElementById("root")!).render(<Board name={name} />);
