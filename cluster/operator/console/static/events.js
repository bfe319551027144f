// A shared worker that holds one stream of events for all tabs. A browser opens at most six
// connections to a server, so with one stream per tab, a seventh tab would never load.
const tabs = new BroadcastChannel("sentrio-console");

function listen() {
  const stream = new EventSource("/events");
  stream.onmessage = () => tabs.postMessage("change");
  stream.onerror = () => {
    // The tabs find out for themselves whether the console is gone or the session has ended.
    tabs.postMessage("error");
    stream.close();
    setTimeout(listen, 1000);
  };
}

listen();
