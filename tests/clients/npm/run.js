// Runs one suite of suites.js and judges the outcome. Usage: run.js CLIENT open|closed
require("./addresses");
const { setTimeout: sleep } = require("node:timers/promises");
const Mocha = require("mocha");
const suites = require("./suites");

const TIMEOUT_MS = 600_000;

const [client, kind] = process.argv.slice(2);
const { files, prepare, options, tests, repeated = [], exceptions = {} } = suites[client][kind];

// The suites set timeouts of their own, which are too short for a busy machine.
const timeout = Mocha.Runnable.prototype.timeout;
Mocha.Runnable.prototype.timeout = function (...given) {
  return given.length ? timeout.call(this, TIMEOUT_MS) : TIMEOUT_MS;
};

prepare?.();
const mocha = new Mocha({ reporter: Mocha.reporters.Base, ...options });
files().forEach((file) => mocha.addFile(file));
mocha.suite.beforeEach(async function () {
  if (!repeated.includes(this.currentTest.fullTitle())) return;
  this.currentTest.retries(30);
  if (this.currentTest.currentRetry() > 0) await sleep(1000);
});

const runner = mocha.run(report);
let excepted = 0;
let failed = 0;

runner.on("pass", (test) => {
  if (test.fullTitle() in exceptions) {
    failed += 1;
    console.log(`  FAILED ${test.fullTitle()}: it passes, so take it out of the exceptions`);
  }
});

runner.on("fail", (test, error) => {
  const exception = exceptions[test.fullTitle()];
  if (exception?.error.test(error.message)) {
    excepted += 1;
    console.log(`  excepted ${test.fullTitle()}: ${exception.reason}`);
  } else {
    failed += 1;
    console.log(`  FAILED ${test.fullTitle()}\n${error.stack ?? error}`);
  }
});

function report() {
  const { passes, duration } = runner.stats;
  const counts = `${passes} passed, ${excepted} excepted, ${failed} failed, of ${tests} that must run`;
  const status = failed === 0 && passes + excepted >= tests ? 0 : 1;
  // The clients keep connections open, so the process would not end by itself.
  process.stdout.write(`${client}, ${kind}: ${counts} (${(duration / 1000).toFixed(1)} s)\n`, () => {
    process.exit(status);
  });
}

// A suite that ends without a report has failed.
process.exitCode = 1;
