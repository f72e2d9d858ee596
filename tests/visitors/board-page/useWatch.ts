import { type DependencyList, useEffect, useState } from "react";
import type { CallError, Watchable } from "./entities/client.js";

/** Watches a method while the component is shown. List in `dependencies` what the key and the arguments depend on. */
export function useWatch<Arguments, Reply, Declined>(
  method: Watchable<Arguments, Reply, Declined>,
  args: NoInfer<Arguments>,
  dependencies: DependencyList,
) {
  const [state, setState] = useState<{ value?: Reply; error?: CallError<Declined> }>({});

  useEffect(() => {
    setState({});
    return method.watch(args, (value) => setState({ value }), (error) => setState({ error }));
  }, dependencies);

  return state;
}
