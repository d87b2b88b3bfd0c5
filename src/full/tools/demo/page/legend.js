// The legend, which lists only the marks that are on the screen.
//
// Each of its items in page.html has the selector of its mark as `data-mark`.

/** Marks of the class `fleeting` come and go all the time. Their items stay this long, not to flicker. */
const FLEETING_HOLD_MS = 2000;

/** When the mark of each item was last on the screen. */
const markSeenAt = new Map();

function renderLegend() {
  for (const item of byId("legend").children) {
    const marks = [...byId("cluster-body").querySelectorAll(item.dataset.mark)];
    const isOnScreen = marks.some(mark => mark.getClientRects().length > 0);
    if (isOnScreen) {
      markSeenAt.set(item, performance.now());
    }

    const isUnderLoad = replay === null && !cluster.counter.is_paused;
    const isRecent = performance.now() - markSeenAt.get(item) < FLEETING_HOLD_MS;
    item.hidden = !isOnScreen && !(item.classList.contains("fleeting") && isUnderLoad && isRecent);
  }
}
