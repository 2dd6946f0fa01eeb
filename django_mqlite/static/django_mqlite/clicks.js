/* Sends an id with each form, by which the server distinguishes a new click from a repeated one. */
"use strict";

{
    let id;
    // The button whose answer will replace this page. Until then, pressing it again is a repeat.
    let pending;
    let opensElsewhere = false;

    const renew = () => {
        id = crypto.getRandomValues(new Uint32Array(2)).join("-");
        pending = undefined;
    };

    renew();
    window.addEventListener("pageshow", (event) => event.persisted && renew());
    document.addEventListener("click", (event) => {
        // The answer to the last click is in another tab, unless this click makes it a double one.
        if (event.detail < 2) {
            if (opensElsewhere) {
                renew();
            }
            opensElsewhere = event.ctrlKey || event.metaKey || event.shiftKey;
        }
    }, true);
    document.addEventListener("submit", (event) => {
        // A refresh replaces the buttons, so a click after it is a new one.
        if (event.submitter !== pending) {
            renew();
            pending = event.submitter;
        }
    }, true);
    document.addEventListener("formdata", (event) => {
        if (event.formData.has("csrfmiddlewaretoken")) {
            event.formData.set("_click", id);
        }
    }, true);
}
