// The element <mqlite-progress>, which polls the progress of a task until the task has ended.
// This is not a module, because a module on a CDN would need CORS headers.
"use strict";
{
  const INTERVAL_MS = 1000;
  const MAX_IDLE_INTERVAL_MS = 5000;
  const MAX_BACKOFF_MS = 30000;
  const TIMEOUT_MS = 20000;
  // Libraries such as htmx attach their listeners shortly after they insert an element.
  const EVENT_DELAY_MS = 100;

  const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));
  const nextEvent = (target, type) =>
    new Promise((resolve) => target.addEventListener(type, resolve, { once: true }));

  // Return null for a network error or a foreign response, such as a proxy's error page.
  const fetchReport = async (url) => {
    try {
      const response = await fetch(url, { signal: AbortSignal.timeout(TIMEOUT_MS) });
      const report = await response.json();
      return typeof report.finished === "boolean" ? report : null;
    } catch {
      return null;
    }
  };

  class ProgressBar extends HTMLElement {
    // A library that morphs the page reuses the element for another task.
    static observedAttributes = ["data-url"];

    #url = null;
    #resume = () => {};

    connectedCallback() {
      this.#resume();
      if (this.#url !== this.dataset.url) {
        this.#url = this.dataset.url;
        this.finished = new Promise((resolve) => this.#follow(this.#url, resolve));
      }
    }

    attributeChangedCallback() {
      if (this.isConnected) this.connectedCallback();
    }

    async #follow(url, resolve) {
      await null; // a morph has yet to update the other attributes
      const first = JSON.parse(this.dataset.report);
      const last = await this.#poll(url, first);
      if (document.readyState !== "complete") await nextEvent(window, "load");
      if (first.finished) await sleep(EVENT_DELAY_MS);
      if (url !== this.#url) return;
      const detail = { ...last, initial: first.finished };
      resolve(detail);
      this.dispatchEvent(new CustomEvent("mqlite:finished", { bubbles: true, detail }));
    }

    async #poll(url, report) {
      let delay = INTERVAL_MS;
      while (!report.finished) {
        await sleep(delay);
        while (document.hidden) await nextEvent(document, "visibilitychange");
        if (!this.isConnected) await new Promise((resolve) => (this.#resume = resolve));
        const next = await fetchReport(url);
        if (url !== this.#url) break;
        if (next) {
          const isIdle = JSON.stringify(next) === JSON.stringify(report);
          delay = isIdle ? Math.min(delay * 1.2, MAX_IDLE_INTERVAL_MS) : INTERVAL_MS;
          report = next;
        } else {
          delay = Math.min(delay * 2, MAX_BACKOFF_MS);
        }
        this.#show(next ?? { ...report, label: this.dataset.offlineLabel });
      }
      return report;
    }

    #show(report) {
      this.dataset.status = report.status;
      this.toggleAttribute("data-cancelled", Boolean(report.cancelled));
      for (const bar of this.querySelectorAll("progress")) {
        if (report.percent === null) bar.removeAttribute("value");
        else bar.value = report.percent;
      }
      for (const field of this.querySelectorAll("[data-field]")) {
        const text = String(report[field.dataset.field] ?? "");
        // A screen reader would announce the same text again.
        if (field.textContent !== text) field.textContent = text;
      }
    }
  }

  if (!customElements.get("mqlite-progress")) customElements.define("mqlite-progress", ProgressBar);
}
