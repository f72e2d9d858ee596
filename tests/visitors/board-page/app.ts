// The page's one connection. The test puts the visitor's token into the browser's storage.

import { useSyncExternalStore } from "react";
import { type Status, connect } from "./entities/client.js";

/** On a loaded machine, a cut or a restart in the test can outlast the default. */
export const PATIENT = { timeoutMs: 600_000 };

let status: Status | undefined;
const listeners = new Set<() => void>();

export const app = connect(location.origin, () => localStorage.getItem("token"), {
  onStatus(next) {
    status = next;
    listeners.forEach((listener) => listener());
  },
});

function subscribe(listener: () => void) {
  listeners.add(listener);
  return () => listeners.delete(listener);
}

export const useStatus = () => useSyncExternalStore(subscribe, () => status);
